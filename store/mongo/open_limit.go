package mongo

import "time"

// # The limit on open transactions
//
// The admission's window counts only the library's commands. A user's own commands queue for the same server, so a
// transaction can outlast its client although it was admitted at once. Then no request succeeds, and the clients'
// retries keep the server overloaded. The only cure is to have fewer transactions open:
//
//  1. A transaction is abandoned if its context has ended while it ran, and its abort was slow. The abort is a probe of
//     the server. If it is prompt, the transaction has waited for something else, such as a provider that hangs. The
//     driver sends no abort for a transaction that has sent nothing, which may have waited for a connection. Shortly
//     after a slow abort, such a transaction doesn't count. Otherwise it counts as a prompt abort.
//  2. After eight abandoned transactions in a row, only 16 may be open. One transaction that ends in time breaks the
//     row, so a server that still serves somebody is not limited.
//  3. Sixteen transactions that end in time raise the limit by one, and each further abandoned one lowers it by one. So
//     the limit finds the number that the server can finish before the clients leave. While answers are slow, it
//     grows five times more slowly: more transactions would probably only wait, until their clients leave again.
//     While they are prompt, a long transaction counts for more. It has waited for another system, and a service with
//     such handlers needs many open transactions. Its limit so doubles in about six seconds.
//  4. The limit ends after five seconds in which no caller has given up or was refused while answers were slow. It also
//     ends after an outage, and after eight prompt aborts without a slow one. A single prompt abort proves nothing: a
//     server that lacks CPU time answers some at once.
//
// The limit must outlast the lulls between the clients' retries, or their next wave would overload the server again.
//
// The limit begins low because its signal comes late, a whole client timeout after the admission. A limit that fell
// step by step would waste several such timeouts.

const (
	abortsInARow     = 8               // slow ones that start the limit, or prompt ones that end it
	minOpenLimit     = 16              // which keeps a near server busy
	endsPerRaise     = 16              // transactions that must end in time for one more to be open
	slowEndsPerRaise = 80              // the same while answers are slow
	runPerRaise      = 8 * time.Second // the run time of long transactions that counts as much as endsPerRaise
	openLimitMemory  = 5 * time.Second // for which the limit outlasts the last failure
	slowAbortMemory  = 2 * time.Second // for which a slow abort explains the transactions that have sent nothing
)

// An openLimit limits the open transactions while their clients keep giving up. The zero value limits nothing.
type openLimit struct {
	open         int
	limit        float64   // of open, or 0 for none
	abandoned    int       // transactions in a row
	promptAborts int       // since the last abandoned transaction
	failedAt     time.Time // when a caller has last failed, in the queue or with an abandoned transaction
}

func (l *openLimit) isReached() bool { return l.limit > 0 && l.open >= int(l.limit) }

func (l *openLimit) noteAbandoned() {
	l.failedAt = time.Now()
	l.promptAborts = 0
	l.abandoned++
	switch {
	case l.abandoned >= abortsInARow:
		l.limit = minOpenLimit
	case l.limit > 0:
		l.limit = max(l.limit-1, minOpenLimit)
	}
}

func (l *openLimit) notePromptAbort() {
	l.abandoned = 0
	l.promptAborts++
	if l.promptAborts >= abortsInARow {
		l.lift()
	}
}

// noteEndedInTime counts a transaction whose client has stayed. ran is its duration, or 0 if it had not waited in the
// queue. isServerSlow says whether an answer was just slow.
func (l *openLimit) noteEndedInTime(ran time.Duration, isServerSlow bool) {
	l.abandoned = 0
	switch {
	case l.limit == 0:
	case isServerSlow:
		l.limit += 1.0 / slowEndsPerRaise
	default:
		l.limit += max(1.0/endsPerRaise, ran.Seconds()/runPerRaise.Seconds())
	}
}

func (l *openLimit) liftIfCalm() {
	if l.limit > 0 && time.Since(l.failedAt) > openLimitMemory {
		l.lift()
	}
}

func (l *openLimit) lift() {
	l.abandoned = 0
	l.limit = 0
}
