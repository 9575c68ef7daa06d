package engine

// IsRemote reports whether the database is a server, on which the pages of read models can take longer: see
// runner.NewPageSizer.
func (p *storePort) IsRemote() bool { return p.store.base.handle.Remote }
