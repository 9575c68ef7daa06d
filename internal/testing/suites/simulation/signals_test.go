package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

const (
	stationLease = 6 * time.Second
	handlingTime = 2 * time.Second
	overdueAfter = time.Minute

	// historiesPerOutage is how many of the -seeds give one history with outages, which is much longer than the others.
	historiesPerOutage = 40
)

// Runners of every kind stop, die and start again at random. All overdue work is reported, with its age, and nothing else. What is
// overdue is known from the books of the handlers, and not from the store.
func TestSignalsTellWhatIsOverdue(t *testing.T) {
	first := *after + 1
	last := *after + max(*seeds/historiesPerOutage, 1)
	if *seed != 0 {
		first = *seed
		last = *seed
	}
	for n := first; n <= last; n++ {
		t.Run(fmt.Sprint("seed ", n), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { simulateOutages(t, rand.New(rand.NewPCG(n, 1))) })
		})
	}
}

func simulateOutages(t *testing.T, r *rand.Rand) {
	clock := skewedClock(time.Duration(r.IntN(100)-50) * time.Hour)
	p := &plant{t: t, clock: clock, db: memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})}
	p.build()
	for _, s := range p.stations {
		p.start(s)
	}
	defer func() {
		for _, s := range p.stations {
			p.stop(s, true)
		}
	}()
	time.Sleep(stationLease) // an observer is stored with its first claim
	for range 5 {
		for _, i := range r.Perm(3 * len(p.stations)) {
			time.Sleep(time.Duration(1+r.IntN(500_000)) * time.Microsecond)
			s := p.stations[i%len(p.stations)]
			switch {
			case i >= len(p.stations):
				if r.IntN(2) == 0 {
					s.produce(time.Duration(r.IntN(2)*r.IntN(600)) * time.Second)
				}
			case s.stop == nil && r.IntN(3) > 0:
				p.start(s)
			case r.IntN(4) == 0:
				p.stop(s, r.IntN(2) == 0)
			}
		}
		time.Sleep(2 * overdueAfter)
		synctest.Wait()
		p.check()
	}
}

// A plant is a store with a station of each kind.
type plant struct {
	t        *testing.T
	clock    skewedClock
	db       *memory.Store
	stations []*station
	produced int
}

// A station is a place with its runner and its books.
type station struct {
	kind, name string
	run        func(ctx context.Context, db engine.Store) error
	produce    func(delay time.Duration) // adds work, which has this delay if its kind can have one

	stop      func(kills bool) // nil while it does not run
	stoppedAt time.Time

	mu    sync.Mutex
	items map[string]*workItem
}

// A workItem is an entry in the books. All times are the store's.
type workItem struct {
	due        time.Time
	finishedAt time.Time
}

// A mortalDriver is the database as a process sees it that can be killed.
type mortalDriver struct {
	driver.Driver
	isDead atomic.Bool
}

func (d *mortalDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if d.isDead.Load() {
		return countersign.ErrClosed
	}
	return d.Driver.Transact(ctx, body)
}

func (p *plant) start(s *station) {
	ctx, cancel := context.WithCancel(p.t.Context())
	db := &mortalDriver{Driver: engine.DriverOf(p.db.Store)}
	var wg sync.WaitGroup
	wg.Go(func() {
		err := s.run(ctx, engine.New(db, engine.Options{BusyTimeout: time.Minute}))
		if ctx.Err() == nil {
			p.t.Errorf("%s %s has ended: %v", s.kind, s.name, err)
		}
	})
	s.stop = func(kills bool) {
		db.isDead.Store(kills)
		cancel()
		wg.Wait()
	}
}

func (p *plant) stop(s *station, kills bool) {
	if s.stop == nil {
		return
	}
	s.stoppedAt = p.clock.Now()
	s.stop(kills)
	s.stop = nil
}

// book adds work to the books, unless they have it.
func (s *station) book(id string, due time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.items[id] == nil {
		s.items[id] = &workItem{due: due}
	}
}

// handle does the work, which takes some time.
func (p *plant) handle(ctx context.Context, s *station, id string) error {
	select {
	case <-time.After(handlingTime):
		p.finish(s, id)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *plant) finish(s *station, id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.items[id].finishedAt = p.clock.Now()
}

// bounds returns between which times the oldest work of a station must have become due. The earliest is zero if none can wait, and the
// latest if none must.
func (s *station) bounds(now time.Time) (earliest, latest time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isStopped := s.stop == nil
	if s.kind == ops.SchedulePlace && isStopped {
		tick := s.stoppedAt.Truncate(time.Minute).Add(time.Minute)
		return tick, tick
	}
	for _, item := range s.items {
		if item.due.After(now) {
			continue
		}
		// A runner can die before it has stored a result.
		mayBeUnsaved := isStopped && item.finishedAt.After(s.stoppedAt.Add(-stationLease))
		if item.finishedAt.IsZero() || mayBeUnsaved || now.Sub(item.finishedAt) < stationLease {
			earliest = earlier(earliest, item.due)
		}
		switch {
		case !item.finishedAt.IsZero() || !isStopped:
		case item.due.After(s.stoppedAt):
			latest = earlier(latest, item.due)
		default: // the runner can have had a lease
			latest = earlier(latest, s.stoppedAt.Add(stationLease))
		}
	}
	return earliest, latest
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// check compares the signals with the books.
func (p *plant) check() {
	t := p.t
	overview, err := ops.ReadOverview(t.Context(), p.db)
	require.NoError(t, err)
	status, err := ops.Status(t.Context(), p.db)
	require.NoError(t, err)
	now := p.clock.Now()
	overdue := 0
	for _, s := range p.stations {
		var place ops.Place
		if i := slices.IndexFunc(overview.Places, func(p ops.Place) bool { return p.Kind == s.kind && p.Name == s.name }); i >= 0 {
			place = overview.Places[i]
		}
		earliest, latest := s.bounds(now)
		what := fmt.Sprintf("%s %s at %v, stopped: %t, books: %v to %v, reported: %+v", s.kind, s.name, now, s.stop == nil, earliest, latest, place)
		require.False(t, place.NoListedProcess && s.stop != nil, "its process is not listed: %s", what)
		if !latest.IsZero() {
			require.False(t, place.Since.IsZero() || place.Since.After(latest), "work is hidden, or too young: %s", what)
		}
		if !place.Since.IsZero() {
			require.False(t, earliest.IsZero() || place.Since.Before(earliest), "work is made up, or too old: %s", what)
			require.True(t, slices.ContainsFunc(status, func(b ops.Backlog) bool { return b.Since.Equal(place.Since) }), "status lacks %s", what)
		}
		if place.Age(now) > overdueAfter {
			require.Nil(t, s.stop, "its runner works: %s", what)
			mayLookAlive := now.Sub(s.stoppedAt) <= registry.ReportLife || s.kind == ops.GatePlace
			require.True(t, place.NoListedProcess || mayLookAlive, "a process is said to handle it: %s", what)
			overdue++
		}
	}
	require.Len(t, overview.NeedsAttention(overdueAfter), overdue)
	response := httptest.NewRecorder()
	health := observe.New(p.db, observe.Options{}).Handler(observe.Limits{Age: overdueAfter})
	health.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	require.Equal(t, overdue == 0, response.Code == http.StatusOK, "%d places are overdue: %s", overdue, response.Body)
}
