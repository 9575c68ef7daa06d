package simulation

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// build adds the stations of [TestSignalsTellWhatIsOverdue].
func (p *plant) build() {
	anything := []byte("true")
	_, err := p.db.RegisterTriggers(p.t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "work", Schema: anything}, {ID: "tick", Schema: anything}}})
	require.NoError(p.t, err)
	_, err = p.db.RegisterEventTypes(p.t.Context(), eventTypes)
	require.NoError(p.t, err)
	p.addWorker()
	p.addSchedule()
	p.addRelay()
	p.addObserver()
	p.addProjection("stock")
	p.addProjection("search") // it gives numbers to the owners while the other one is away
	p.addGate()
}

func (p *plant) addStation(kind, name string) *station {
	s := &station{kind: kind, name: name, items: map[string]*workItem{}, produce: func(time.Duration) {}}
	p.stations = append(p.stations, s)
	return s
}

func (p *plant) newID() string {
	p.produced++
	return fmt.Sprint(p.produced)
}

func (p *plant) addWorker() {
	s := p.addStation(ops.TriggerPlace, "work")
	s.produce = func(delay time.Duration) {
		r := occurrence.Record{Trigger: "work", IdempotencyID: p.newID(), Payload: []byte("1"), NotBefore: p.clock.Now().Add(delay)}
		s.book(r.IdempotencyID, r.NotBefore)
		_, err := occurrence.NewClient(p.db, jobs).Record(p.t.Context(), r)
		require.NoError(p.t, err)
	}
	s.run = func(ctx context.Context, db engine.Store) error {
		worker := occurrence.NewWorker(db, jobs, occurrence.WorkerOptions{Lease: stationLease, StopTimeout: time.Millisecond, Logger: silent})
		worker.Handle("work", func(ctx context.Context, job occurrence.Claimed) error { return p.handle(ctx, s, job.IdempotencyID) })
		return worker.Run(ctx)
	}
}

func (p *plant) addSchedule() {
	s := p.addStation(ops.SchedulePlace, "minutely")
	schedule := occurrence.Schedule{ID: s.name, Trigger: "tick", Cron: "* * * * *", Payload: []byte("1")}
	require.NoError(p.t, p.db.SetSchedule(p.t.Context(), occurrence.SetSchedule{Scope: shop.Scope(), Schedule: schedule}))
	s.run = func(ctx context.Context, db engine.Store) error {
		worker := occurrence.NewWorker(db, shop.Scope(), occurrence.WorkerOptions{Lease: stationLease, StopTimeout: time.Millisecond, Logger: silent})
		worker.Handle("tick", func(context.Context, occurrence.Claimed) error { return nil })
		return worker.Run(ctx)
	}
}

// commit adds a record to an owner, which is work for all projections.
func (p *plant) commit(owner string, effects ...durable.Intent) {
	head, _ := p.db.LoadOwner(p.t.Context(), durable.LoadOwner{Owner: owner}) // of a new owner, the position is 0
	for _, s := range p.stations {
		if s.kind == ops.ProjectionPlace {
			s.book(fmt.Sprint(owner, "/", head.Position+1), p.clock.Now())
		}
	}
	_, err := p.db.CommitOwner(p.t.Context(), durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: head.Position, Inbox: durable.Inbox{ID: p.newID()}, State: durable.Append(stationPayload), Effects: effects,
	})
	require.NoError(p.t, err)
}

var stationPayload = durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}

func (p *plant) addRelay() {
	s := p.addStation(ops.RelayPlace, "mail")
	s.produce = func(delay time.Duration) {
		e := durable.Intent{ID: p.newID(), Kind: s.name, Payload: stationPayload, NotBefore: p.clock.Now().Add(delay)}
		s.book(e.ID, e.NotBefore)
		p.commit(e.ID, e)
	}
	s.run = func(ctx context.Context, db engine.Store) error {
		publish := func(ctx context.Context, e relay.Publication) error { return p.handle(ctx, s, e.Effect.ID) }
		return relay.New(db, relay.PublisherFunc(publish), relay.Options{Lease: stationLease, StopTimeout: time.Millisecond, Logger: silent}).Run(ctx)
	}
}

func (p *plant) addObserver() {
	s := p.addStation(ops.ObserverPlace, "mailer")
	s.produce = func(time.Duration) {
		e := eventlog.Event{Type: "noted", Source: p.newID(), Content: []byte("1")}
		s.book(e.Source, p.clock.Now())
		_, err := p.db.AppendEvents(p.t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{e}})
		require.NoError(p.t, err)
	}
	s.run = func(ctx context.Context, db engine.Store) error {
		handle := func(ctx context.Context, d eventlog.Delivery) error { return p.handle(ctx, s, d.Source) }
		observer, err := eventlog.NewObserver(db, handle, eventlog.ObserverOptions{Name: s.name, Sequence: log, Lease: stationLease, Logger: silent})
		if err != nil {
			return err
		}
		return observer.Run(ctx)
	}
}

func (p *plant) addProjection(name string) {
	s := p.addStation(ops.ProjectionPlace, name)
	s.produce = func(time.Duration) { p.commit("busy") }
	s.run = func(ctx context.Context, db engine.Store) error {
		facts := func(owner string, r durable.Record) (*proof.Fact, error) {
			p.finish(s, fmt.Sprint(owner, "/", r.Position))
			return nil, nil
		}
		return projection.New(db, name, facts, projection.Options{Lease: stationLease, Logger: silent}).Run(ctx)
	}
}

// addGate books a message with its first attempt: before that, only the broker knows it.
func (p *plant) addGate() {
	s := p.addStation(ops.GatePlace, "pay")
	source := &visibilityQueue{visibleAt: map[string]time.Time{}}
	s.produce = func(time.Duration) { source.hide(p.newID(), 0) }
	contract := ack.Contract{
		Version: 1, OperationScope: s.name, Effect: ack.ExternalWithKey, Confirms: true,
		RequiredEffect: "the order is charged once", EvidenceSource: "the books", Reviewer: "the operator",
		Lease:     ack.LeasePolicy{Length: stationLease},
		Retry:     ack.RetryPolicy{AttemptLimit: 100, First: time.Second, Longest: time.Second},
		Retention: ack.Retention{Redelivery: day, ProviderWindow: day},
		Lookup:    func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil },
	}
	s.run = func(ctx context.Context, db engine.Store) error {
		gate, err := ack.NewGate(db, contract, ack.Options{StopTimeout: time.Millisecond, Logger: silent})
		if err != nil {
			return err
		}
		return gate.Run(ctx, source, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
			s.book(a.Key, p.clock.Now())
			return ack.Evidence{ID: "charge"}, p.handle(ctx, s, a.Key)
		})
	}
}

// A visibilityQueue delivers each message again and again, until it is acknowledged.
type visibilityQueue struct {
	mu        sync.Mutex
	visibleAt map[string]time.Time
}

func (q *visibilityQueue) hide(key string, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.visibleAt[key] = time.Now().Add(d)
}

// next returns "" if no message is visible.
func (q *visibilityQueue) next() (first string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for key, at := range q.visibleAt {
		if !at.After(time.Now()) && (first == "" || key < first) {
			first = key
		}
	}
	return first
}

func (q *visibilityQueue) Confirms() bool { return true }

func (q *visibilityQueue) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil {
		if key := q.next(); key != "" {
			q.hide(key, 2*stationLease)
			return hiddenMessage{q, key}, nil
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
	return nil, countersign.ContextError(ctx)
}

type hiddenMessage struct {
	queue *visibilityQueue
	key   string
}

func (m hiddenMessage) Message() ack.Message {
	return ack.Message{ID: m.key, Key: m.key, Payload: []byte("1")}
}

func (m hiddenMessage) Ack(context.Context) (bool, error) {
	m.queue.hide(m.key, day)
	return true, nil
}

func (m hiddenMessage) Nack(_ context.Context, _ string, delay time.Duration) error {
	m.queue.hide(m.key, delay)
	return nil
}

func (m hiddenMessage) Extend(context.Context) error { return nil }

func (m hiddenMessage) Reject(_ context.Context, reason string) error {
	return fmt.Errorf("message %s was rejected: %s", m.key, reason)
}
