module duramen/standin

go 1.25.0
