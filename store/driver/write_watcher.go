package driver

// A WriteWatcher is a [Driver] on whose database a small write can succeed while others fail, as on a full disk with room in some pages.
// A driver need not be one: alerts then go by the small write that each process makes once a minute.
type WriteWatcher interface {
	// RecentWriteError returns the error of a transaction that has failed in that way within the last minute, or nil. It must not block.
	RecentWriteError() error
}
