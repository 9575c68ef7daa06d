package postgres

// TracesProtocol reports whether the fuse of a body's transaction is armed.
func (t *SQLTx) TracesProtocol() bool { return t.body.fuse.frontend != nil }

// AsksForOutcome reports whether Committed will ask the server about a caller's transaction of database/sql.
func (t *Tx) AsksForOutcome() bool { return t.s.(*callersSession).id != 0 }
