package search

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"sync"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The due list orders kinds as the rule would pick their first jobs, so that a claim needs to read only the first few.
//
// It has two levels. Kinds are grouped into lines, and without named limits a [Line] is a whole queue. Lines are sorted
// by the priority of their best job, and then by their turn: the time since which they have waited. Within a line,
// kinds are sorted by their first jobs.
//
// In a large scope the list outlives a search, and its entries are optimistic: other claims take jobs and turns, which
// only moves a kind back. So a search probes the first entries, corrects them, and repeats that until the first ones
// are all correct. What moves a kind forward, such as a new job with a higher priority, comes from the wake index.

// A DueList has the kinds that may have due jobs, in the order in which claims should serve them. It is safe for
// concurrent use, and the zero value is empty.
type DueList struct {
	mu sync.Mutex
	// queues has the lines that have at least one kind, sorted by compareQueues.
	queues []*listedQueue
	byKey  map[Line]*listedQueue
	kinds  map[schema.QueueTriggerKey]ListedKind
	// lastTurn is the greatest turn that any line has had in this list.
	lastTurn uint64
}

// A Line is the kinds of one queue that have the same named limits. Lines are served round-robin, and without named
// limits a line is a whole queue.
//
// With one turn for all its kinds, a queue that keeps getting other jobs would always be the last to ask for a scarce
// limit, and never get it. Within a line that has limits, the kinds are served round-robin by the same stored turns.
type Line struct {
	Queue int64
	// limits has the names of the line's named limits, as [limits.Seen.NamesOf] joins them.
	limits string
}

// LineOf returns the line to which a kind belongs, given the named limits in seen.
func LineOf(seen limits.Seen, key schema.QueueTriggerKey) Line {
	return Line{key.Queue, seen.NamesOf(key.Trigger)}
}

// Compare orders lines by their queues and limits.
func (l Line) Compare(other Line) int {
	return cmp.Or(cmp.Compare(l.Queue, other.Queue), cmp.Compare(l.limits, other.limits))
}

// sharesLimitWith reports whether two lines have a named limit in common.
func (l Line) sharesLimitWith(other Line) bool {
	names := strings.Split(other.limits, "\x00")
	return l.limits != "" && slices.ContainsFunc(strings.Split(l.limits, "\x00"), func(name string) bool { return slices.Contains(names, name) })
}

// A ListedKind is the entry of one kind in a [DueList].
type ListedKind struct {
	Key schema.QueueTriggerKey
	// Limits has the names of the kind's named limits, as [limits.Seen.NamesOf] joins them.
	Limits string
	// Head ranks the kind: none of its due jobs comes before Head. Its order key and attempts are not set.
	Head queuerules.Candidate
	// served is the round-robin turn in the kind's row. It is 0 if that is unknown, or the kind has no named limits.
	served uint64
	// IsTimed reports that a due job is delayed, requeued, in a key bucket or has lost its lease. The due index does
	// not have such jobs in the order of their numbers.
	IsTimed bool
}

func (k ListedKind) line() Line { return Line{k.Key.Queue, k.Limits} }

// waitsSince returns since when the kind has waited, as a job number: since it was last served, or since its first job
// was recorded or requeued. It orders the kinds of a line.
func (k ListedKind) waitsSince() uint64 { return max(k.served, k.Head.Rank, k.Head.Number) }

// compareKinds orders the kinds of a line by their first jobs, and by how long they have waited.
func compareKinds(a, b ListedKind) int {
	a.Head.Rank = a.waitsSince()
	b.Head.Rank = b.waitsSince()
	return cmp.Or(a.Head.Compare(b.Head), a.Key.Compare(b.Key))
}

// A listedQueue has the listed kinds of one [Line]. Most queues have only one line.
type listedQueue struct {
	key Line
	// served is the greatest stored turn that is known among the line's kinds.
	served uint64
	// kinds are the line's entries, sorted by compareKinds.
	kinds []ListedKind
}

// turn returns since when the line has waited, as a job number: since it was last served, or since its first job was
// recorded.
func (q *listedQueue) turn() uint64 { return max(q.served, q.kinds[0].waitsSince()) }

func (q *listedQueue) priority() int { return q.kinds[0].Head.Priority }

// compareQueues orders lines by their highest priority, and then by how long they have waited.
func compareQueues(a, b *listedQueue) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.turn(), b.turn()), a.key.Compare(b.key))
}

// Set adds a kind to the list, or replaces its entry. served is the round-robin turn in the kind's row.
func (l *DueList) Set(k ListedKind, served uint64) {
	if k.Limits != "" {
		k.served = served
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setLocked(k)
}

// offer adds a kind to the list. If the kind is listed already, offer replaces its entry only if that moves it forward.
func (l *DueList) offer(k ListedKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.kinds[k.Key]
	k.served = old.served
	if !ok || compareKinds(k, old) < 0 {
		l.setLocked(k)
	}
}

// remove deletes a kind from the list, and returns its entry if it had one.
func (l *DueList) remove(key schema.QueueTriggerKey) (ListedKind, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.kinds[key]
	if ok {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, key) })
	}
	return old, ok
}

// MoveBack moves a line back in the round-robin, because one of its kinds was served at turn. It leaves a line alone
// that is not listed, or was served later.
func (l *DueList) MoveBack(queue Line, turn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTurn = max(l.lastTurn, turn)
	if q := l.byKey[queue]; q != nil && q.served < turn {
		l.change(queue, func(q *listedQueue) { q.served = turn })
	}
}

// setLocked adds or replaces a kind's entry, and moves it if its line has changed. The caller holds l.mu.
func (l *DueList) setLocked(k ListedKind) {
	if old, ok := l.kinds[k.Key]; ok && old.line() != k.line() {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, k.Key) })
	}
	l.change(k.line(), func(q *listedQueue) {
		l.unlist(q, k.Key)
		i, _ := slices.BinarySearchFunc(q.kinds, k, compareKinds)
		q.kinds = slices.Insert(q.kinds, i, k)
		txn.Put(&l.kinds, k.Key, k)
	})
}

// change calls edit for a line, and keeps the lines sorted. It creates a missing line first, and drops the line if edit
// leaves it empty. The caller holds l.mu.
func (l *DueList) change(key Line, edit func(*listedQueue)) {
	q := l.byKey[key]
	if q == nil {
		q = &listedQueue{key: key}
	} else {
		i, _ := slices.BinarySearchFunc(l.queues, q, compareQueues)
		l.queues = slices.Delete(l.queues, i, i+1)
	}
	edit(q)
	if len(q.kinds) == 0 {
		delete(l.byKey, key)
		return
	}
	i, _ := slices.BinarySearchFunc(l.queues, q, compareQueues)
	l.queues = slices.Insert(l.queues, i, q)
	txn.Put(&l.byKey, key, q)
	l.lastTurn = max(l.lastTurn, q.turn())
}

// unlist removes a kind from the line q, if the kind is listed. Call it only from the edit function of
// [DueList.change].
func (l *DueList) unlist(q *listedQueue, key schema.QueueTriggerKey) {
	if old, ok := l.kinds[key]; ok {
		i, _ := slices.BinarySearchFunc(q.kinds, old, compareKinds)
		q.kinds = slices.Delete(q.kinds, i, i+1)
		delete(l.kinds, key)
	}
}

func (l *DueList) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.kinds)
}

// queueKeys returns the keys of the queues that have listed kinds, in ascending order.
func (l *DueList) queueKeys() (keys []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, q := range l.queues {
		keys = append(keys, q.key.Queue)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// A RankedKind is an entry of a [DueList], together with the round-robin position of its line.
type RankedKind struct {
	ListedKind
	Standing
	// round is how many kinds of the same line and priority come before this one.
	round int
}

// A Standing is the round-robin position of a kind and its line. A claim needs it to pick fairly, and to know whether
// it must store a new turn.
type Standing struct {
	// LineTurn says since when the line has waited, as a job number.
	LineTurn uint64
	// LastTurn is the greatest turn of any line in the list.
	LastTurn uint64
	// RivalLine is the highest priority of any other line, or math.MinInt if there is none.
	RivalLine int

	// KindTurn says since when the kind has waited. It is 0 unless another kind of its line waits for the same named
	// limits.
	KindTurn uint64
	// RivalKind is the highest priority of another kind that waits for the same named limits, or math.MinInt.
	RivalKind int

	// LinesRotate reports that several queues wait, or several kinds for one named limit. Only then do claims store
	// turns.
	LinesRotate bool
}

// first returns the first n kinds, in the order in which [queuerules.DecideClaim] would pick their first jobs if they
// had no others. If each of these kinds can give a job, the first n picks among all jobs come from them.
func (l *DueList) first(n int) (ranked []RankedKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range min(n, len(l.queues)) {
		ranked = l.rank(ranked, i, n)
	}
	return firstOf(ranked, n)
}

// rank appends the first n kinds of the line l.queues[index] to ranked, each with its [Standing]. The caller holds
// l.mu.
func (l *DueList) rank(ranked []RankedKind, index, n int) []RankedKind {
	q := l.queues[index]
	s := Standing{LineTurn: q.turn(), LastTurn: l.lastTurn, RivalLine: math.MinInt, RivalKind: math.MinInt, LinesRotate: l.rotates()}
	switch {
	case index > 0:
		s.RivalLine = l.queues[0].priority()
	case len(l.queues) > 1:
		s.RivalLine = l.queues[1].priority()
	}
	round := 0
	for i, k := range q.kinds[:min(n, len(q.kinds))] {
		if i > 0 && k.Head.Priority != q.kinds[i-1].Head.Priority {
			round = 0
		}
		next := RankedKind{k, s, round}
		if rival, ok := q.rivalOf(k); ok && !k.Head.IsCompensation {
			next.KindTurn = k.waitsSince()
			next.RivalKind = rival.Head.Priority
		}
		ranked = append(ranked, next)
		round++
	}
	return ranked
}

// firstOf sorts the kinds of several lines by priority and round-robin among the lines, and returns the first n.
func firstOf(ranked []RankedKind, n int) []RankedKind {
	slices.SortStableFunc(ranked, func(a, b RankedKind) int {
		return cmp.Or(cmp.Compare(b.Head.Priority, a.Head.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.LineTurn, b.LineTurn))
	})
	return ranked[:min(n, len(ranked))]
}

// rotates reports whether several queues wait, or several kinds for one named limit. The caller holds mu.
func (l *DueList) rotates() bool {
	for i, q := range l.queues {
		_, hasRival := q.rivalOf(q.kinds[0])
		competes := func(other *listedQueue) bool {
			return other.key.Queue != q.key.Queue || q.key.sharesLimitWith(other.key)
		}
		if hasRival || slices.ContainsFunc(l.queues[:i], competes) {
			return true
		}
	}
	return false
}

// rivalOf returns the first other kind in the line that competes with k for the line's named limits. A kind and its
// compensations don't compete.
func (q *listedQueue) rivalOf(k ListedKind) (rival ListedKind, ok bool) {
	if q.key.limits == "" {
		return rival, false
	}
	for _, other := range q.kinds {
		if limits.KindOf(other.Key.Trigger) != limits.KindOf(k.Key.Trigger) {
			return other, true
		}
	}
	return rival, false
}
