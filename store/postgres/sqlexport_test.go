package postgres

// HideTracerField makes pgx look like a release without the field that the statement hook needs, until restore is called.
func HideTracerField() (restore func()) {
	before := queryTracerField
	queryTracerField = "absent"
	return func() { queryTracerField = before }
}

// TracesProtocol reports whether the fuse of a body's transaction is armed.
func (t *SQLTx) TracesProtocol() bool { return t.body.fuse.frontend != nil }
