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

// The due list orders job kinds as a claim would pick their first jobs, so that a claim needs to read only the first
// few kinds.
//
// The list has two levels. Kinds are grouped into lines: a [Line] is the kinds of one queue that have the same named
// limits, so without named limits it is a whole queue. Lines are sorted by the priority of their best job, and then by
// their turn: the time since which they have waited. Within a line, kinds are sorted by their first jobs.
//
// If there are too many kinds or queues to read them all in each poll, the list outlives a search, and its entries are
// optimistic: other claims take jobs, which only moves a kind back. So a search reads the first jobs of the first
// entries, corrects those entries, and repeats that until the first ones are all correct. What moves a kind forward,
// such as a new job with a higher priority, comes from the wake index, which spans the jobs of all kinds.

// A DueList has the job kinds that may have due jobs, in the order in which claims should serve them. It is safe for
// concurrent use, and the zero value is empty.
type DueList struct {
	mu sync.Mutex
	// queues has the listed kinds in groups, one for each queue and set of named limits. No group is empty, and the
	// groups are sorted by compareQueues.
	queues []*listedQueue
	byKey  map[Line]*listedQueue
	kinds  map[schema.QueueTriggerKey]ListedKind
	// lastTurn is the greatest round-robin position that any group of kinds has had in this list. The group with the
	// greatest position is served last.
	lastTurn uint64
}

// A Line identifies a group of job kinds: those of one queue that have the same named limits (limits that kinds can
// share). Lines are served round-robin, and without named limits a line is a whole queue.
//
// If all kinds of a queue shared one round-robin position, a queue that keeps getting other jobs would always be the
// last to ask for a scarce limit, and never get it. Within a line that has limits, the kinds are served round-robin
// too, by the positions that are stored in their rows.
type Line struct {
	Queue int64
	// limits has the names of the named limits that the group's kinds have in common, joined by NUL bytes.
	limits string
}

// LineOf returns the round-robin group of a job kind: its queue, and the named limits that the kind has in seen.
func LineOf(seen limits.Seen, key schema.QueueTriggerKey) Line {
	return Line{key.Queue, seen.NamesOf(key.Trigger)}
}

// Compare orders groups of job kinds by their queue's key, and then by the names of their limits.
func (l Line) Compare(other Line) int {
	return cmp.Or(cmp.Compare(l.Queue, other.Queue), cmp.Compare(l.limits, other.limits))
}

// sharesLimitWith reports whether two groups of job kinds are subject to a common named limit.
func (l Line) sharesLimitWith(other Line) bool {
	names := strings.Split(other.limits, "\x00")
	return l.limits != "" && slices.ContainsFunc(strings.Split(l.limits, "\x00"), func(name string) bool { return slices.Contains(names, name) })
}

// A ListedKind is the entry of one job kind in a [DueList], the sorted list of kinds that may have due jobs.
type ListedKind struct {
	Key schema.QueueTriggerKey
	// Limits has the names of the kind's named limits (limits that kinds can share), joined by NUL bytes.
	Limits string
	// Head is the job by which the kind is sorted: none of the kind's due jobs is picked before Head. Head's order key
	// and attempts are not set.
	Head queuerules.Candidate
	// served says when a claim last served the kind, for the round-robin, as stored in the kind's row. It is 0 if that
	// is unknown, or the kind has no named limits.
	served uint64
	// IsTimed reports that one of the kind's due jobs is delayed, is requeued, is indexed under its limit key, or has
	// lost its lease. The index of due jobs does not have such jobs in the order in which they were enqueued.
	IsTimed bool
}

func (k ListedKind) line() Line { return Line{k.Key.Queue, k.Limits} }

// waitsSince returns since when the kind has waited: since a claim last served it, or since its first job was enqueued
// or requeued, whichever is later. The unit is that of job numbers, which grow with time. Kinds with the same queue and
// named limits are ordered by it.
func (k ListedKind) waitsSince() uint64 { return max(k.served, k.Head.Rank, k.Head.Number) }

// compareKinds orders job kinds that have the same queue and named limits: by the priority of their first jobs, then
// compensations first, and then by how long the kinds have waited.
func compareKinds(a, b ListedKind) int {
	a.Head.Rank = a.waitsSince()
	b.Head.Rank = b.waitsSince()
	return cmp.Or(a.Head.Compare(b.Head), a.Key.Compare(b.Key))
}

// A listedQueue has the entries of a [DueList] for one group of job kinds: those of one queue that have the same named
// limits. Most queues have only one group.
type listedQueue struct {
	key Line
	// served says when a claim last served any kind of the group, as far as is known from the kinds' rows.
	served uint64
	// kinds are the entries of the group's job kinds, sorted by compareKinds.
	kinds []ListedKind
}

// turn returns since when this group of job kinds has waited: since a claim last served it, or since its first job was
// enqueued, whichever is later. The unit is that of job numbers, which grow with time.
func (q *listedQueue) turn() uint64 { return max(q.served, q.kinds[0].waitsSince()) }

func (q *listedQueue) priority() int { return q.kinds[0].Head.Priority }

// compareQueues orders groups of job kinds by the highest priority of their jobs, and then by how long they have
// waited.
func compareQueues(a, b *listedQueue) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.turn(), b.turn()), a.key.Compare(b.key))
}

// Set adds a job kind to the list, or replaces the kind's entry. served says when a claim last served the kind, as
// stored in the kind's row for the round-robin.
func (l *DueList) Set(k ListedKind, served uint64) {
	if k.Limits != "" {
		k.served = served
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setLocked(k)
}

// offer adds a job kind to the list. If the kind is listed already, offer replaces its entry only if k sorts before
// that entry.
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

// MoveBack moves a group of job kinds, usually a whole queue, back in the round-robin order, because a claim has served
// one of its kinds at the time turn. It does nothing if the group is not listed, or was served later.
func (l *DueList) MoveBack(queue Line, turn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTurn = max(l.lastTurn, turn)
	if q := l.byKey[queue]; q != nil && q.served < turn {
		l.change(queue, func(q *listedQueue) { q.served = turn })
	}
}

// setLocked adds or replaces a job kind's entry. If the kind's named limits have changed, it moves the entry to the
// group of kinds with the new limits. The caller holds l.mu.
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

// change calls edit for the group of job kinds that have the queue and the named limits in key, and keeps the list's
// groups sorted. It creates a missing group first, and drops the group if edit leaves it empty. The caller holds l.mu.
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

// unlist removes a job kind from the list and from its group q, if the kind is listed. Call it only from the edit
// function of [DueList.change].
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

// queueKeys returns the keys of the queues that have a job kind in the list, in ascending order.
func (l *DueList) queueKeys() (keys []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, q := range l.queues {
		keys = append(keys, q.key.Queue)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// A RankedKind is a job kind that may have due jobs, together with its position in the round-robin among queues and
// kinds.
type RankedKind struct {
	ListedKind
	Standing
	// round is how many kinds with the same queue, named limits and priority are served before this one.
	round int
}

// A Standing is the round-robin position of a job kind and of its line, the kinds that have the same queue and named
// limits. A claim needs it to pick jobs fairly, and to know whether it must store a new position in the kind's row.
type Standing struct {
	// LineTurn says since when the kind's group (the kinds with the same queue and named limits) has waited for a
	// claim. The unit is that of job numbers, which grow with time.
	LineTurn uint64
	// LastTurn is the greatest round-robin position of any group of kinds with due jobs. A claim assigns a greater one
	// to send a group to the back.
	LastTurn uint64
	// RivalLine is the highest priority of a due job in another queue, or of a kind with other named limits. It is
	// math.MinInt if there is no such job.
	RivalLine int

	// KindTurn says since when the kind has waited for a claim, in the unit of LineTurn. It is 0 unless another kind of
	// the same queue waits for the same named limits.
	KindTurn uint64
	// RivalKind is the highest job priority of another kind in the same queue that waits for the same named limits, or
	// math.MinInt if there is no such kind.
	RivalKind int

	// LinesRotate reports that several queues have due jobs, or that several kinds wait for one named limit. Only then
	// do claims store round-robin positions in the kinds' rows.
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

// rank appends the first n job kinds of the group l.queues[index] to ranked, each with its round-robin position. The
// caller holds l.mu.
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

// firstOf sorts job kinds by the priority of their first jobs, and within a priority round-robin among their groups
// (the kinds with the same queue and named limits). It returns the first n kinds.
func firstOf(ranked []RankedKind, n int) []RankedKind {
	slices.SortStableFunc(ranked, func(a, b RankedKind) int {
		return cmp.Or(cmp.Compare(b.Head.Priority, a.Head.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.LineTurn, b.LineTurn))
	})
	return ranked[:min(n, len(ranked))]
}

// rotates reports whether claims must serve the listed kinds round-robin: several queues have due jobs, or several
// kinds wait for one named limit. The caller holds l.mu.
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

// rivalOf returns the first other job kind in the group q that competes with k for the group's named limits. A kind
// does not compete with the kind that undoes its failed jobs.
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
