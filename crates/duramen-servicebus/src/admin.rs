//! The administration API: HTTP with Atom XML.
