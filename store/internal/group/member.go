package group

// A Ticket is a member's place in a queue.
type Ticket struct {
	taken bool          // guarded by Queue.mu: a group has it, it can't be withdrawn
	done  chan struct{} // closed when the verdict is there
}

func (t *Ticket) ticket() *Ticket { return t }

// A Member is what waits in a queue: it embeds a [Ticket].
type Member interface {
	ticket() *Ticket
	Bytes() int                     // about
	Verdict() error                 // what the caller learns
	Fail(err error)                 // makes err the verdict
	UnknownOutcome(err error) error // is what the caller learns of an unknown outcome
}
