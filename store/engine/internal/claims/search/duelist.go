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

// The due list has the job kinds with due jobs, sorted so that the kind whose job should be leased next comes first. A
// claim then needs to read only the first few kinds.
//
// The list has two levels. The kinds of one queue that have the same named limits (limits that kinds can share) form a
// group, called a [Line]. Groups are sorted by the highest priority of their jobs, and then by how long they have
// waited for a claim. Within a group, kinds are sorted by their first jobs.
//
// If there are too many kinds or queues to read them all in each poll, the process keeps the list between polls. An
// entry can then be too far in front, because other claims have taken its jobs. So a search rereads the first entries
// and corrects them, until they are all up to date. It learns of jobs that move a kind forward, such as a new job with
// a higher priority, from the wake index, which covers the jobs of all kinds.

// A DueList has the job kinds that may have due jobs, in the order in which claims should serve them. It is safe for
// concurrent use, and the zero value is empty.
type DueList struct {
	mu sync.Mutex
	// queues has the listed kinds in groups, one for each queue and set of named limits. No group is empty, and the
	// groups are sorted by compareQueues.
	queues []*listedQueue
	byKey  map[Line]*listedQueue
	kinds  map[schema.QueueTriggerKey]ListedKind
	// lastTurn is the greatest round-robin position that this list has seen. Claims lease jobs from groups of job kinds
	// (usually whole queues) in ascending order of their positions.
	lastTurn uint64
}

// A Line identifies the job kinds of one queue that have the same named limits (limits that kinds can share). Without
// named limits, a line is a whole queue. Claims lease jobs from the lines round-robin, and also from the kinds within a
// line that has limits.
//
// A round-robin among whole queues would not be fair. A queue that keeps getting jobs of its other kinds would always
// be at the back, and would never get the capacity of a scarce limit.
type Line struct {
	Queue int64
	// limits has the names of the named limits that the group's kinds have in common, joined by NUL bytes.
	limits string
}

// LineOf returns the group to which a job kind belongs when jobs are leased round-robin. A group is the kinds of one
// queue that have the same shared limits. seen tells which limits the kind has.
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
	// Head is the kind's next job to lease, by which the kind is sorted in the list. None of the kind's due jobs is
	// picked before Head. Its fields OrderKey and Attempt are not set.
	Head queuerules.Candidate
	// served is when a claim last leased a job of this kind, as a timestamp in the format of job numbers. It orders the
	// kinds that compete for a shared limit. It is 0 if it is unknown, or the kind has no shared (named) limits.
	served uint64
	// IsTimed reports that the kind's first due job in the index may not be the one to lease first. It is set if any
	// due job is delayed, is requeued, is indexed by its limit key, or has an expired lease.
	IsTimed bool
}

func (k ListedKind) line() Line { return Line{k.Key.Queue, k.Limits} }

// waitsSince returns when the kind began to wait for a claim, as a timestamp in the format of job numbers. That is when
// a claim last leased one of its jobs, or when its first job was enqueued or requeued, whichever is later.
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
	// served is when a claim last leased a job of any kind in this group, as far as the kinds' rows tell. It is a
	// timestamp in the format of job numbers.
	served uint64
	// kinds are the entries of the group's job kinds, sorted by compareKinds.
	kinds []ListedKind
}

// turn returns when this group of job kinds began to wait for a claim, as a timestamp in the format of job numbers.
// That is when a claim last leased one of its jobs, or when its first job was enqueued, whichever is later.
func (q *listedQueue) turn() uint64 { return max(q.served, q.kinds[0].waitsSince()) }

func (q *listedQueue) priority() int { return q.kinds[0].Head.Priority }

// compareQueues orders groups of job kinds by the highest priority of their jobs, and then by how long they have
// waited.
func compareQueues(a, b *listedQueue) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.turn(), b.turn()), a.key.Compare(b.key))
}

// Set adds a job kind to the list of kinds with due jobs, or replaces the kind's entry. served is the timestamp from
// the kind's row that says when a claim last leased one of its jobs.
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

// MoveBack moves a group of job kinds, usually a whole queue, back in the round-robin order of claims. turn is the
// timestamp at which a claim leased one of the group's jobs. MoveBack does nothing if the group is not listed, or
// already has a later timestamp.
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

// change edits one group in the list, and keeps the groups sorted. A group is the job kinds of one queue that have the
// same shared limits. change creates the group if it is missing, and deletes the group if edit leaves it empty. The
// caller holds l.mu.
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

// A RankedKind is a job kind that may have due jobs, together with its place in the order in which claims lease jobs
// from queues and kinds.
type RankedKind struct {
	ListedKind
	Standing
	// round is the round of the round-robin in which this job kind gets a job leased. Kinds with the same queue, shared
	// limits and priority get consecutive rounds. So sorting by round interleaves the kinds of different queues.
	round int
}

// A Standing says where a job kind stands in the round-robin order in which claims lease jobs from queues and kinds. A
// claim needs it to pick jobs fairly, and to know whether it must store a new position in the kind's row.
type Standing struct {
	// LineTurn is when the kind's group began to wait for a claim, as a timestamp in the format of job numbers. A group
	// is the job kinds of one queue that have the same named limits. Within a priority, the group that has waited
	// longest goes first.
	LineTurn uint64
	// LastTurn is the greatest round-robin position of any queue with due jobs. Claims lease jobs from queues in
	// ascending order of position. To send a queue to the back, a claim gives it a position above LastTurn.
	LastTurn uint64
	// RivalLine is the highest priority of the due jobs outside this kind's group, or math.MinInt if there are none. A
	// group is the job kinds of one queue that have the same named limits.
	RivalLine int

	// KindTurn is when this job kind began to wait for a claim, as a timestamp in the format of job numbers. It orders
	// the kinds of one queue that compete for the same shared (named) limits. It is 0 if no other kind competes.
	KindTurn uint64
	// RivalKind is the highest priority among the due jobs of the other kinds that compete with this kind. Those are
	// the kinds with the same queue and the same shared (named) limits. It is math.MinInt if there are none.
	RivalKind int

	// LinesRotate reports that claims must lease jobs round-robin, because several queues have due jobs, or several job
	// kinds compete for one shared (named) limit. Only then do claims store round-robin positions in the kinds' rows.
	LinesRotate bool
}

// first returns the n job kinds whose jobs should be leased next, in that order. If each of them has a job that can
// start, a claim for n jobs needs no other kind.
func (l *DueList) first(n int) (ranked []RankedKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range min(n, len(l.queues)) {
		ranked = l.rank(ranked, i, n)
	}
	return firstOf(ranked, n)
}

// rank appends the first n job kinds of the group l.queues[index] to ranked. It adds to each kind its position in the
// round-robin order, and the priorities of the jobs that compete with it. The caller holds l.mu.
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

// firstOf sorts job kinds into the order in which claims should lease their jobs, and returns the first n. Higher
// priorities come first. Within a priority, the kinds of different queues, or with different named limits, alternate
// round-robin.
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

// rivalOf returns the first job kind in q, other than k, that needs capacity from the same shared limits as k. It
// ignores the kind that undoes k's failed jobs. ok is false if there is no such kind.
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
