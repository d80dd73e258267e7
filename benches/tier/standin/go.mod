module duramen/standin

go 1.27.0
