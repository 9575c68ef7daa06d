package group

import "github.com/countersign/countersign/internal/runner"

// A Ticket is the state of a request in a [Queue]. The request first waits, and is then either withdrawn or taken.
type Ticket struct {
	// Burst has the requests that began together with this one. As the leader, it waits for them. It can be nil.
	Burst *runner.Burst

	// isTaken says that a batch has the request, so that it can't be withdrawn. It is never reset. Queue.mu guards it.
	isTaken bool
	// done is closed when the verdict is final. It stays open if the request's own caller withdraws it.
	done chan struct{}
}

func (t *Ticket) ticket() *Ticket { return t }

// A Member is a request that can wait in a [Queue]. It embeds a [Ticket].
type Member interface {
	ticket() *Ticket

	// Bytes returns about how large the request is.
	Bytes() int
	// Verdict returns what the caller is told: nil, a refusal, or the error of the transaction.
	Verdict() error
	// Fail makes err the verdict.
	Fail(err error)
	// UnknownOutcome returns the domain's error for a request that may have been committed. A caller that gives up calls it while
	// the leader works on the request, so it must be safe to call at any time.
	UnknownOutcome(err error) error
}
