package rules

import (
	"cmp"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A Lane is the work of one trigger in one queue, as far as a claim needs it.
type Lane struct {
	Settings   occurrence.Settings
	Live       int               // leases that have not ended, also of cancelled items: see [Item].HeldUntil
	LiveKeys   map[string]bool   // the order keys of those
	FirstOf    map[string]uint64 // the number of the first unfinished occurrence with an order key
	Candidates []Candidate       // what is due, and what has a lease that has ended

	// Admit is asked last whether the worker can take a candidate. If it says yes, the candidate is
	// picked. Nil admits all.
	Admit func(Candidate) bool

	// Tokens is how many occurrences the rate limit lets begin now, if the settings have one: see [Bucket].
	Tokens int

	// Compensated is the lane of the jobs that this one compensates for, or nil. A pick needs room and a free order key there
	// too, and takes them in both lanes. A pause there holds for both.
	Compensated *Lane
}

// HasRoom reports whether anything of the lane can be claimed.
func (l *Lane) HasRoom() bool {
	return !l.isPaused() && !l.isFull()
}

func (l *Lane) isPaused() bool {
	return l != nil && (!l.Settings.Paused.At.IsZero() || l.Compensated.isPaused())
}

func (l *Lane) isFull() bool {
	return l != nil && (l.Live >= l.Settings.LiveLeases || !l.hasToken() || l.Compensated.isFull())
}

func (l *Lane) isKeyLive(key string) bool {
	return l != nil && (l.LiveKeys[key] || l.Compensated.isKeyLive(key))
}

// take uses up the room for a candidate.
func (l *Lane) take(c Candidate) {
	if l == nil {
		return
	}
	if c.OrderKey != "" {
		l.LiveKeys[c.OrderKey] = true
	}
	l.Live++
	l.Tokens--
	l.Compensated.take(c)
}

func (l *Lane) hasToken() bool { return l.Settings.RateLimit.Count == 0 || l.Tokens > 0 }

// A Candidate can perhaps be claimed.
type Candidate struct {
	Number   uint64
	Priority int
	OrderKey string
	Attempt  int // without its UncountedAttempts

	// IsCompensation lets it go before the other candidates of its priority. The job that it stands for had its turn already.
	IsCompensation bool
}

// Compare orders candidates as they are claimed.
func (c Candidate) Compare(other Candidate) int {
	return cmp.Or(cmp.Compare(other.Priority, c.Priority), cmp.Compare(c.rank(), other.rank()), cmp.Compare(c.Number, other.Number))
}

func (c Candidate) rank() int {
	if c.IsCompensation {
		return 0
	}
	return 1
}

// A Pick is a candidate that is claimed, or quarantined because its attempts are used up.
type Pick struct {
	Candidate
	Lane       *Lane
	Quarantine bool
}

// WithDefaults fills in what nobody has set.
func WithDefaults(s occurrence.Settings) occurrence.Settings {
	s.AttemptLimit = cmp.Or(s.AttemptLimit, occurrence.DefaultAttemptLimit)
	s.LiveLeases = cmp.Or(s.LiveLeases, occurrence.DefaultLiveLeases)
	return s
}

// DecideClaim picks at most so many occurrences, by priority and then in the order in which they
// were recorded. It passes over what its trigger or order key does not allow now. If it quarantines one with
// an order key, it stops, because the next one with that key must be looked up: carry out the picks, and
// call it again with the last one as after.
func DecideClaim(lanes []*Lane, most int, after *Candidate) (picks []Pick) {
	var all []Pick
	for _, l := range lanes {
		all = slices.Grow(all, len(l.Candidates))
		for _, c := range l.Candidates {
			if after == nil || c.Compare(*after) > 0 {
				all = append(all, Pick{Candidate: c, Lane: l})
			}
		}
	}
	slices.SortFunc(all, func(a, b Pick) int { return a.Compare(b.Candidate) })
	picks = all[:0]
	for _, c := range all {
		l := c.Lane
		switch {
		case most == 0:
			return picks
		case l.isPaused():
			continue
		case c.Attempt >= l.Settings.AttemptLimit:
			c.Quarantine = true
			if picks = append(picks, c); c.OrderKey != "" {
				return picks
			}
			continue
		case l.isFull():
			continue
		case c.OrderKey != "" && (l.isKeyLive(c.OrderKey) || l.FirstOf[c.OrderKey] != c.Number):
			continue
		case l.Admit != nil && !l.Admit(c.Candidate):
			continue
		}
		l.take(c.Candidate)
		most--
		picks = append(picks, c)
	}
	return picks
}

// Claim leases an item that was picked to a worker.
func Claim(i Item, r occurrence.ClaimOccurrences, now time.Time) Item {
	i.State, i.Worker, i.LeaseUntil, i.DueAt = occurrence.InProgress, r.Worker, now.Add(lease(r.Lease)), time.Time{}
	i.Attempt++
	i.Epoch++
	i.FirstRecordedAt = time.Time{}
	i.WaitsFor = ""
	i.Failed = false
	return i
}

// Exhaust quarantines an item whose attempts are used up.
func Exhaust(i Item, now time.Time) Item {
	if i.State == occurrence.InProgress {
		i.LastError = "lease ended"
	}
	i.Failed = false
	i.end(occurrence.Quarantined, now)
	return i
}
