package readmodels

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
)

// BenchmarkOwners lets 16 callers read the state of each of 1,000 carts, and then send each a command. On Postgres,
// they then send the commands through four stores, which stand for the processes behind a load balancer.
func BenchmarkOwners(b *testing.B) {
	onEachKind(b, func(b *testing.B, kind string) {
		carts := scaled(1000)
		ours := newDatabase(b, kind)
		db := ours.openStore(b)
		fillOwners(10)(b, db, 0, 10*carts)
		ours.updateStatistics(b)
		baselines := []*baseline{newHallgren(b, kind, 10*carts), newPlain(b, kind, 10*carts)}
		callEach := func(b *testing.B, call func(cart string) error) float64 {
			return rateOf(b, carts, func() error { return spread(16, carts, func(i int) error { return call(cartID(i)) }) })
		}
		compare(b, "state", baselines, func(b *testing.B) float64 {
			host := durable.NewHost(db, cartMachine, nil)
			return callEach(b, func(cart string) error { _, _, err := host.State(b.Context(), cart); return err })
		}, func(b *testing.B, s *baseline) float64 {
			return callEach(b, func(cart string) error { _, _, err := s.readState(b.Context(), cart); return err })
		})
		commandOfBaseline := func(b *testing.B, s *baseline) float64 {
			return callEach(b, func(cart string) error { return s.sendCommand(b.Context(), cart) })
		}
		compare(b, "command", baselines, func(b *testing.B) float64 {
			host := durable.NewHost(db, cartMachine, nil) // a new host has no cached state, like the baselines
			return callEach(b, func(cart string) error { return sendCommand(b.Context(), host, cart) })
		}, commandOfBaseline)
		if kind == "postgres" { // the baselines keep nothing in memory, so it makes no difference to them
			compare(b, "commandOfFour", baselines, commandsOfProcesses(b, ours, 4, carts), commandOfBaseline)
		}
	})
}

// commandsOfProcesses returns a turn that sends each cart a command, through another store than in the turn before.
// Every store has read every cart before, as in a service that has run for a while.
func commandsOfProcesses(b *testing.B, d database, processes, carts int) func(b *testing.B) float64 {
	stores := make([]*store.Database, processes)
	for i := range stores {
		stores[i] = d.openStore(b)
		host := durable.NewHost(stores[i], cartMachine, nil)
		must(b, spread(4, carts, func(cart int) error { _, _, err := host.State(b.Context(), cartID(cart)); return err }))
	}
	turn := 0
	return func(b *testing.B) float64 {
		turn++
		hosts := make([]*durable.Host[int, Added, Event], processes)
		for i := range hosts {
			hosts[i] = durable.NewHost(stores[i], cartMachine, nil)
		}
		return rateOf(b, carts, func() error {
			return spread(16, carts, func(cart int) error { return sendCommand(b.Context(), hosts[(cart+turn)%processes], cartID(cart)) })
		})
	}
}

// BenchmarkCatchUp builds a new read model from a backlog. The slower constructors get a smaller backlog. The baselines
// commit as often as the constructor does: after 1,000 events, after each event, or after the ten events of an owner.
func BenchmarkCatchUp(b *testing.B) {
	onEachKind(b, func(b *testing.B, kind string) {
		backlog := scaled(20_000)
		type rivals struct {
			page, events int
			sides        []*baseline
		}
		newRivals := func(page, events int) rivals {
			return rivals{page, events, []*baseline{newHallgren(b, kind, events), newPlain(b, kind, events)}}
		}
		byPage, byEvent, byOwner := newRivals(1000, backlog), newRivals(1, backlog/200), newRivals(10, backlog/20)
		for _, line := range []struct {
			builder, variant string
			fill             filler
			events           int
			rivals           rivals
		}{
			{"NewTxPageObserver", "", fillLog, backlog, byPage},
			{"NewTxObserver", "", fillLog, backlog / 200, byEvent},
			{"NewTxPages", "", fillOwners(10), backlog, byPage},
			{"NewTxPages", "OfOneEvent", fillOwners(1), backlog / 4, byPage},
			{"NewTx", "", fillOwners(10), backlog / 4, byOwner},
			{"ConcurrentNewTx", "", fillOwners(10), backlog / 4, byOwner},
		} {
			ours := newDatabase(b, kind)
			db := ours.openStore(b)
			line.fill(b, db, 0, line.events)
			ours.updateStatistics(b)
			compare(b, line.builder+line.variant, line.rivals.sides, func(b *testing.B) float64 {
				defer ours.takeSales(b, line.events)
				return rateOf(b, line.events, func() error { return builders[line.builder](b.Context(), db) })
			}, func(b *testing.B, s *baseline) float64 {
				defer s.takeSales(b, line.rivals.events)
				return rateOf(b, line.rivals.events, func() error { return s.build(b.Context(), line.rivals.page) })
			})
		}
	})
}

// compare gives each side one turn in every iteration, and reports the medians of our rate and of its ratios to theirs.
// On Postgres, it does so again at a distance.
func compare(b *testing.B, name string, baselines []*baseline, ours func(*testing.B) float64, theirs func(*testing.B, *baseline) float64) {
	run := func(b *testing.B) {
		metrics := map[string][]float64{}
		for b.Loop() {
			rate := ours(b)
			metrics["ours/s"] = append(metrics["ours/s"], rate)
			for _, s := range baselines {
				metrics["x-"+s.side] = append(metrics["x-"+s.side], rate/theirs(b, s))
			}
		}
		b.ReportMetric(0, "ns/op") // it would count all sides
		for unit, values := range metrics {
			b.ReportMetric(percentile(values, 50), unit)
		}
	}
	b.Run(name+"/near", run)
	if baselines[0].Kind == "postgres" {
		isDistant.Store(true)
		defer isDistant.Store(false)
		b.Run(name+"/distant", run)
	}
}

// rateOf returns the operations per second.
func rateOf(b *testing.B, operations int, work func() error) float64 {
	began := time.Now()
	must(b, work())
	return float64(operations) / time.Since(began).Seconds()
}

// spread divides the calls 0..calls-1 among some goroutines.
func spread(callers, calls int, call func(i int) error) error {
	failures := make([]error, callers)
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for i := caller; i < calls && failures[caller] == nil; i += callers {
				failures[caller] = call(i)
			}
		})
	}
	running.Wait()
	return errors.Join(failures...)
}

func percentile(all []float64, percent int) float64 {
	return slices.Sorted(slices.Values(all))[len(all)*percent/100]
}

// scaled returns a size, or a hundredth of it with -short, which only shows that a benchmark works.
func scaled(size int) int {
	if testing.Short() {
		return size / 100
	}
	return size
}
