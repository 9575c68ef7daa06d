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

// A DueList has the triggers that may have due jobs, in the order in which claims would come to them. So a claim needs to read only the
// first few. It is safe for concurrent use, and the zero value is empty.
//
// Its entries are optimistic: other claims take jobs and turns, which only moves a trigger back. So a search probes the first
// entries, corrects them, and repeats that until the first ones are all correct. What moves a trigger forward, such as a new job with
// a higher priority, comes from the wake index.
type DueList struct {
	mu       sync.Mutex
	queues   []*listedQueue // in the order of compareQueues; each has a trigger
	byKey    map[Line]*listedQueue
	triggers map[schema.QueueTriggerKey]ListedTrigger
	lastTurn uint64 // the greatest turn that a queue has had in this list
}

// A Line is the triggers of a queue that have the same named limits. It is what has a turn, so without limits that is the queue. With one
// turn for all its kinds, a queue that keeps getting other jobs would always be the last to ask for a scarce limit, and never get it.
// Within a line that has limits, the kinds are served round-robin by the same stored turns.
type Line struct {
	Queue  int64
	limits string // see [limits.Seen.NamesOf]
}

// LineOf returns the line of a trigger.
func LineOf(seen limits.Seen, key schema.QueueTriggerKey) Line {
	return Line{key.Queue, seen.NamesOf(key.Trigger)}
}

// Compare orders lines by their queues and limits.
func (l Line) Compare(other Line) int {
	return cmp.Or(cmp.Compare(l.Queue, other.Queue), cmp.Compare(l.limits, other.limits))
}

// sharesLimitWith reports whether two lines have a limit in common.
func (l Line) sharesLimitWith(other Line) bool {
	names := strings.Split(other.limits, "\x00")
	return l.limits != "" && slices.ContainsFunc(strings.Split(l.limits, "\x00"), func(name string) bool { return slices.Contains(names, name) })
}

// A ListedTrigger is an entry of a [DueList].
type ListedTrigger struct {
	Key     schema.QueueTriggerKey
	Limits  string               // of its line
	Head    queuerules.Candidate // no due job comes before it; it has no order key and no attempts
	served  uint64               // its stored turn, if it has limits and that is known
	IsTimed bool                 // it has a due job that is delayed, requeued, in a slot or has lost its lease: these are not in the order of their numbers
}

func (t ListedTrigger) line() Line { return Line{t.Key.Queue, t.Limits} }

// waitsSince orders the triggers of a line.
func (t ListedTrigger) waitsSince() uint64 { return max(t.served, t.Head.Rank, t.Head.Number) }

func compareTriggers(a, b ListedTrigger) int {
	a.Head.Rank = a.waitsSince()
	b.Head.Rank = b.waitsSince()
	return cmp.Or(a.Head.Compare(b.Head), a.Key.Compare(b.Key))
}

// A listedQueue is one line of a queue. Most queues have no other.
type listedQueue struct {
	key      Line
	served   uint64          // the greatest [schema.QueueTriggerRow].Turn that is known of its triggers
	triggers []ListedTrigger // in the order of compareTriggers
}

// turn is since when the queue waits: since it was served last, or since its first job was recorded.
func (q *listedQueue) turn() uint64 { return max(q.served, q.triggers[0].waitsSince()) }

func (q *listedQueue) priority() int { return q.triggers[0].Head.Priority }

func compareQueues(a, b *listedQueue) int {
	return cmp.Or(cmp.Compare(b.priority(), a.priority()), cmp.Compare(a.turn(), b.turn()), a.key.Compare(b.key))
}

// Set adds a trigger, or corrects its entry. served is the turn in its row.
func (l *DueList) Set(t ListedTrigger, served uint64) {
	if t.Limits != "" {
		t.served = served
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setLocked(t)
}

// offer adds a trigger, or moves it forward.
func (l *DueList) offer(t ListedTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.triggers[t.Key]
	t.served = old.served
	if !ok || compareTriggers(t, old) < 0 {
		l.setLocked(t)
	}
}

// remove returns the entry that a trigger had, if any.
func (l *DueList) remove(key schema.QueueTriggerKey) (ListedTrigger, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, ok := l.triggers[key]
	if ok {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, key) })
	}
	return old, ok
}

// NoteServed moves a listed queue back to a turn that one of its triggers has stored.
func (l *DueList) NoteServed(queue Line, turn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTurn = max(l.lastTurn, turn)
	if q := l.byKey[queue]; q != nil && q.served < turn {
		l.change(queue, func(q *listedQueue) { q.served = turn })
	}
}

func (l *DueList) setLocked(t ListedTrigger) {
	if old, ok := l.triggers[t.Key]; ok && old.line() != t.line() {
		l.change(old.line(), func(q *listedQueue) { l.unlist(q, t.Key) })
	}
	l.change(t.line(), func(q *listedQueue) {
		l.unlist(q, t.Key)
		i, _ := slices.BinarySearchFunc(q.triggers, t, compareTriggers)
		q.triggers = slices.Insert(q.triggers, i, t)
		txn.Put(&l.triggers, t.Key, t)
	})
}

// change calls edit for a queue, which may have no triggers before or afterwards, and keeps the queues sorted. The caller holds mu.
func (l *DueList) change(key Line, edit func(*listedQueue)) {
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
func (l *DueList) unlist(q *listedQueue, key schema.QueueTriggerKey) {
	if old, ok := l.triggers[key]; ok {
		i, _ := slices.BinarySearchFunc(q.triggers, old, compareTriggers)
		q.triggers = slices.Delete(q.triggers, i, i+1)
		delete(l.triggers, key)
	}
}

func (l *DueList) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.triggers)
}

func (l *DueList) queueKeys() (keys []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, q := range l.queues {
		keys = append(keys, q.key.Queue)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// A RankedTrigger is an entry of a [DueList] with its queue's position among the others.
type RankedTrigger struct {
	ListedTrigger
	Standing
	round int // how many triggers of its queue come before it with the same priority
}

// A Standing is the position of a queue among the others.
type Standing struct {
	LineTurn  uint64 // see [listedQueue.turn]
	LastTurn  uint64 // no other queue has a later one
	RivalLine int    // the highest priority that another line has, or math.MinInt

	KindTurn  uint64 // see [ListedTrigger.waitsSince]; 0 unless its line has limits and another kind
	RivalKind int    // the highest priority of such a kind, or math.MinInt

	LinesRotate bool // see [DueList.rotates]
}

// first returns the first n triggers, in the order in which [queuerules.DecideClaim] would pick their heads if they had no other jobs.
// If each of them can give a job, the first n picks among all jobs are theirs.
func (l *DueList) first(n int) (ranked []RankedTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range min(n, len(l.queues)) {
		ranked = l.rank(ranked, i, n)
	}
	return firstOf(ranked, n)
}

// rank appends the first n triggers of the queue at an index. The caller holds mu.
func (l *DueList) rank(ranked []RankedTrigger, index, n int) []RankedTrigger {
	q := l.queues[index]
	s := Standing{LineTurn: q.turn(), LastTurn: l.lastTurn, RivalLine: math.MinInt, RivalKind: math.MinInt, LinesRotate: l.rotates()}
	switch {
	case index > 0:
		s.RivalLine = l.queues[0].priority()
	case len(l.queues) > 1:
		s.RivalLine = l.queues[1].priority()
	}
	round := 0
	for i, t := range q.triggers[:min(n, len(q.triggers))] {
		if i > 0 && t.Head.Priority != q.triggers[i-1].Head.Priority {
			round = 0
		}
		next := RankedTrigger{t, s, round}
		if rival, ok := q.rivalOf(t); ok && !t.Head.IsCompensation {
			next.KindTurn = t.waitsSince()
			next.RivalKind = rival.Head.Priority
		}
		ranked = append(ranked, next)
		round++
	}
	return ranked
}

// firstOf returns the first n of the triggers of several lines.
func firstOf(ranked []RankedTrigger, n int) []RankedTrigger {
	slices.SortStableFunc(ranked, func(a, b RankedTrigger) int {
		return cmp.Or(cmp.Compare(b.Head.Priority, a.Head.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.LineTurn, b.LineTurn))
	})
	return ranked[:min(n, len(ranked))]
}

// rotates reports whether several queues wait, or several kinds for one named limit. The caller holds mu.
func (l *DueList) rotates() bool {
	for i, q := range l.queues {
		_, hasRival := q.rivalOf(q.triggers[0])
		competes := func(other *listedQueue) bool {
			return other.key.Queue != q.key.Queue || q.key.sharesLimitWith(other.key)
		}
		if hasRival || slices.ContainsFunc(l.queues[:i], competes) {
			return true
		}
	}
	return false
}

// rivalOf returns the first trigger of another kind that waits for the same named limits.
func (q *listedQueue) rivalOf(t ListedTrigger) (rival ListedTrigger, ok bool) {
	if q.key.limits == "" {
		return rival, false
	}
	for _, other := range q.triggers {
		if limits.KindOf(other.Key.Trigger) != limits.KindOf(t.Key.Trigger) {
			return other, true
		}
	}
	return rival, false
}
