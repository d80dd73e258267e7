//! Tests of coordinators and participants.
