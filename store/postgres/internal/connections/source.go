package connections

import (
	"context"
	"database/sql"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store/internal/group"
)

// A Source is the pool from which a *sql.DB takes its connections. It is zero if the handle opens them itself.
type Source struct {
	Limiter *Limiter    // of the pool, if the handle's connector shows it
	Hidden  *HiddenPool // otherwise
}

// sources has the Source of each handle, by its weak.Pointer. It is global for the same reason as limiters.
var sources sync.Map

// SourceOf returns what [NoteSource] was told.
func SourceOf(db *sql.DB) (_ Source, isKnown bool) {
	found, _ := sources.Load(weak.Make(db))
	source, isKnown := found.(Source)
	return source, isKnown
}

// NoteSource remembers the source of a handle, unless it has one already. It returns the one that counts.
func NoteSource(db *sql.DB, source Source) Source {
	key := weak.Make(db)
	first, isOld := sources.LoadOrStore(key, source)
	if !isOld {
		runtime.AddCleanup(db, sources.Delete, any(key))
	}
	return first.(Source)
}

const (
	probeTimeout = 100 * time.Millisecond // a probe can keep the last connection from the bodies for so long

	// The pause after a probe that has found no more connections doubles each time.
	minProbePause = time.Millisecond
	maxProbePause = 2 * time.Second
)

// A HiddenPool does the work of a [Limiter] for a handle from stdlib.OpenDBFromPool, which tells neither its pool nor
// that pool's size. So it learns the size. A transaction enters only if the pool is known to have a connection for it
// and another one to leave free. If more transactions wait, the first of them probes: it takes two connections beside
// those of the running ones, and gives them back.
//
// The nil HiddenPool limits nothing.
type HiddenPool struct {
	entered atomic.Int64  // transactions that have entered and not left
	holding atomic.Int64  // connections that transactions hold
	left    chan struct{} // wakes the first waiter
	others  sync.Map      // the limiters of pools that are known to be other ones

	gate      *Limiter // has one slot, which the first waiter holds. It guards the fields below.
	size      int64    // the pool has at least so many connections
	pause     time.Duration
	nextProbe time.Time
}

// NewHiddenPool returns a pool of which nothing is known.
func NewHiddenPool() *HiddenPool {
	return &HiddenPool{left: make(chan struct{}, 1), gate: &Limiter{connections: 1, queue: group.NewSlotQueue(1, false)}}
}

// MayBe reports whether p can be the pool of a limiter. Then its transactions need a slot of that, too.
func (p *HiddenPool) MayBe(l *Limiter) bool {
	if p == nil {
		return false
	}
	_, isOther := p.others.Load(l)
	return !isOther
}

// NoteIsNot makes [HiddenPool.MayBe] false for a limiter.
func (p *HiddenPool) NoteIsNot(l *Limiter) { p.others.Store(l, true) }

// Mark is [Limiter.Mark].
func (p *HiddenPool) Mark(ctx context.Context) context.Context {
	if p == nil {
		return ctx
	}
	return p.gate.Mark(ctx)
}

// Enter waits until a transaction can take a connection of db. leave is nil if there is nothing to leave. The errors
// are those of [Limiter.Acquire].
func (p *HiddenPool) Enter(ctx context.Context, db *sql.DB, lane group.Lane, timeout time.Duration) (leave func(), _ error) {
	if p == nil || ctx.Value(holdsSlot{p.gate}) != nil {
		return nil, nil
	}
	wait, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	turn, err := p.gate.Acquire(ctx, lane, timeout, false)
	if err != nil {
		return nil, err
	}
	defer turn.Release()
	for p.entered.Load() >= max(p.size-1, 1) {
		select {
		case <-p.left:
		case <-time.After(time.Until(p.nextProbe)):
			p.probe(wait, db)
		case <-wait.Done():
			runner.NoteStarved(ctx)
			return nil, wait.Err()
		}
	}
	p.entered.Add(1)
	return p.leave, nil
}

func (p *HiddenPool) leave() {
	p.entered.Add(-1)
	select {
	case p.left <- struct{}{}:
	default:
	}
}

// Hold counts the connection that a transaction has got. Call drop before that goes back, or a probe could count it
// twice.
func (p *HiddenPool) Hold() (drop func()) {
	if p == nil {
		return func() {}
	}
	p.holding.Add(1)
	return func() { p.holding.Add(-1) }
}

func (p *HiddenPool) probe(ctx context.Context, db *sql.DB) {
	if seen := p.countConnections(ctx, db); seen > p.size {
		p.size = seen
		p.pause = 0
	} else {
		p.pause = min(max(2*p.pause, minProbePause), maxProbePause)
	}
	p.nextProbe = time.Now().Add(p.pause)
}

// countConnections returns how many connections are held at one time, or 0 if it gets no two.
func (p *HiddenPool) countConnections(ctx context.Context, db *sql.DB) int64 {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	first, err := db.Conn(ctx)
	if err != nil {
		return 0
	}
	defer func() { _ = first.Close() }()
	second, err := db.Conn(ctx)
	if err != nil {
		return 0
	}
	defer func() { _ = second.Close() }()
	return p.holding.Load() + 2
}
