package claims

import (
	"cmp"
	"math"
	"slices"
	"sync"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A dueList has the triggers that may have due jobs, in the order in which claims would come to them. So a claim needs to read only the
// first few. It is safe for concurrent use, and the zero value is empty.
//
// Its entries are optimistic: other claims take jobs and turns, which only moves a trigger back. So a search probes the first
// entries, corrects them, and repeats that until the first ones are all correct. What moves a trigger forward, such as a new job with
// a higher priority, comes from the wake index.
type dueList struct {
	mu       sync.Mutex
	queues   []*listedQueue // in the order of compareQueues; each has a trigger
	byKey    map[line]*listedQueue
	triggers map[schema.QueueTriggerKey]listedTrigger
	lastTurn uint64 // the greatest turn that a queue has had in this list
}

// A listedTrigger is an entry of a [dueList].
type listedTrigger struct {
	key     schema.QueueTriggerKey
	limits  string               // of its line
	head    queuerules.Candidate // no due job comes before it; it has no order key and no attempts
	served  uint64               // its stored turn, if it has limits and that is known
	isTimed bool                 // it has a due job that is delayed, requeued, in a slot or has lost its lease: these are not in the order of their numbers
}

func (t listedTrigger) line() line { return line{t.key.Queue, t.limits} }

// waitsSince orders the triggers of a line.
func (t listedTrigger) waitsSince() uint64 { return max(t.served, t.head.Rank, t.head.Number) }

func compareTriggers(a, b listedTrigger) int {
	a.head.Rank = a.waitsSince()
	b.head.Rank = b.waitsSince()
	return cmp.Or(a.head.Compare(b.head), a.key.Compare(b.key))
}

// A listedQueue is one line of a queue. Most queues have no other.
type listedQueue struct {
	key      line
	served   uint64          // the greatest [schema.QueueTriggerRow].Turn that is known of its triggers
	triggers []listedTrigger // in the order of compareTriggers
}

// turn is since when the queue waits: since it was served last, or since its first job was recorded.
func (q *listedQueue) turn() uint64 { return max(q.served, q.triggers[0].waitsSince()) }

// rivalOf returns the first trigger of another kind that waits for the same named limits.
func (q *listedQueue) rivalOf(t listedTrigger) (rival listedTrigger, ok bool) {
	if q.key.limits == "" {
		return rival, false
	}
	for _, other := range q.triggers {
		if limits.KindOf(other.key.Trigger) != limits.KindOf(t.key.Trigger) {
			return other, true
		}
	}
	return rival, false
}

func (q *listedQueue) priority() int { return q.triggers[0].head.Priority }

func compareQueues(a, b *listedQueue) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.turn(), b.turn()), a.key.compare(b.key))
}

// change calls edit for a queue, which may have no triggers before or afterwards, and keeps the queues sorted. The caller holds mu.
func (l *dueList) change(key line, edit func(*listedQueue)) {
	q := l.byKey[key]
	if q == nil {
		q = &listedQueue{key: key}
	} else {
		i, _ := slices.BinarySearchFunc(l.queues, q, compareQueues)
		l.queues = slices.Delete(l.queues, i, i+1)
	}
	edit(q)
	if len(q.triggers) == 0 {
		delete(l.byKey, key)
		return
	}
	i, _ := slices.BinarySearchFunc(l.queues, q, compareQueues)
	l.queues = slices.Insert(l.queues, i, q)
	txn.Put(&l.byKey, key, q)
	l.lastTurn = max(l.lastTurn, q.turn())
}

// unlist takes a trigger out of its queue, if it is there. The caller is the edit of a change.
func (l *dueList) unlist(q *listedQueue, key schema.QueueTriggerKey) {
	if old, ok := l.triggers[key]; ok {
		i, _ := slices.BinarySearchFunc(q.triggers, old, compareTriggers)
		q.triggers = slices.Delete(q.triggers, i, i+1)
		delete(l.triggers, key)
	}
}

func (l *dueList) setLocked(t listedTrigger) {
	if old, ok := l.triggers[t.key]; ok && old.line() != t.line() {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, t.key) })
	}
	l.change(t.line(), func(q *listedQueue) {
		l.unlist(q, t.key)
		i, _ := slices.BinarySearchFunc(q.triggers, t, compareTriggers)
		q.triggers = slices.Insert(q.triggers, i, t)
		txn.Put(&l.triggers, t.key, t)
	})
}

// set adds a trigger, or corrects its entry. served is the turn in its row.
func (l *dueList) set(t listedTrigger, served uint64) {
	if t.limits != "" {
		t.served = served
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setLocked(t)
}

// offer adds a trigger, or moves it forward.
func (l *dueList) offer(t listedTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.triggers[t.key]
	t.served = old.served
	if !ok || compareTriggers(t, old) < 0 {
		l.setLocked(t)
	}
}

// remove returns the entry that a trigger had, if any.
func (l *dueList) remove(key schema.QueueTriggerKey) (listedTrigger, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.triggers[key]
	if ok {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, key) })
	}
	return old, ok
}

// noteServed moves a listed queue back to a turn that one of its triggers has stored.
func (l *dueList) noteServed(queue line, turn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTurn = max(l.lastTurn, turn)
	if q := l.byKey[queue]; q != nil && q.served < turn {
		l.change(queue, func(q *listedQueue) { q.served = turn })
	}
}

func (l *dueList) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.triggers)
}

func (l *dueList) queueKeys() (keys []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, q := range l.queues {
		keys = append(keys, q.key.queue)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// A rankedTrigger is an entry of a [dueList] with its queue's position among the others.
type rankedTrigger struct {
	listedTrigger
	standing
	round int // how many triggers of its queue come before it with the same priority
}

// A standing is the position of a queue among the others.
type standing struct {
	turn     uint64 // see [listedQueue.turn]
	lastTurn uint64 // no other queue has a later one
	rival    int    // the highest priority that another line has, or math.MinInt

	kindTurn  uint64 // see [listedTrigger.waitsSince]; 0 unless its line has limits and another kind
	rivalKind int    // the highest priority of such a kind, or math.MinInt

	linesRotate bool // see [dueList.rotates]
}

// rotates reports whether several queues wait, or several kinds for one named limit. The caller holds mu.
func (l *dueList) rotates() bool {
	for i, q := range l.queues {
		_, hasRival := q.rivalOf(q.triggers[0])
		competes := func(other *listedQueue) bool {
			return other.key.queue != q.key.queue || q.key.sharesLimitWith(other.key)
		}
		if hasRival || slices.ContainsFunc(l.queues[:i], competes) {
			return true
		}
	}
	return false
}

// rank appends the first n triggers of the queue at an index. The caller holds mu.
func (l *dueList) rank(ranked []rankedTrigger, index, n int) []rankedTrigger {
	q := l.queues[index]
	s := standing{turn: q.turn(), lastTurn: l.lastTurn, rival: math.MinInt, rivalKind: math.MinInt, linesRotate: l.rotates()}
	switch {
	case index > 0:
		s.rival = l.queues[0].priority()
	case len(l.queues) > 1:
		s.rival = l.queues[1].priority()
	}
	round := 0
	for i, t := range q.triggers[:min(n, len(q.triggers))] {
		if i > 0 && t.head.Priority != q.triggers[i-1].head.Priority {
			round = 0
		}
		next := rankedTrigger{t, s, round}
		if rival, ok := q.rivalOf(t); ok && !t.head.IsCompensation {
			next.kindTurn = t.waitsSince()
			next.rivalKind = rival.head.Priority
		}
		ranked = append(ranked, next)
		round++
	}
	return ranked
}

// first returns the first n triggers, in the order in which [queuerules.DecideClaim] would pick their heads if they had no other jobs.
// If each of them can give a job, the first n picks among all jobs are theirs.
func (l *dueList) first(n int) (ranked []rankedTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range min(n, len(l.queues)) {
		ranked = l.rank(ranked, i, n)
	}
	slices.SortStableFunc(ranked, func(a, b rankedTrigger) int {
		return cmp.Or(cmp.Compare(b.head.Priority, a.head.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.turn, b.turn))
	})
	return ranked[:min(n, len(ranked))]
}

// firstByQueue returns the first n triggers of each of the first queues. These all have the highest priority.
func (l *dueList) firstByQueue(queues, n int) (ranked [][]rankedTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, q := range l.queues[:min(queues, len(l.queues))] {
		if q.priority() == l.queues[0].priority() {
			ranked = append(ranked, l.rank(nil, i, n))
		}
	}
	return ranked
}
