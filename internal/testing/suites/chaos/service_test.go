package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	eventStore     = "shop"
	messageHandler = "place-order"
	eventType      = "placed"
	// marksCollection has the application's own documents. No unique index hides a second one.
	marksCollection = "marks"

	queueCount    = 8
	ownerCount    = 16
	sequenceCount = 2
)

// A mark is the document that a handler writes in its transaction.
type mark struct {
	Kind     kind   `bson:"kind"`
	Item     string `bson:"item"`
	ShardKey int32  `bson:"p"`
}

// A service is what one process of an application has.
type service struct {
	load     *load
	db       *mongo.Store
	invoice  *occurrence.Job[string]
	accounts *durable.Host[int, command, string]
	bookings *source
	charges  *source
}

// A command adds one event to an owner, and requests one effect.
type command struct {
	id     string
	effect kind
}

func newService(l *load, db *mongo.Store) *service {
	_, err := db.RegisterEventTypes(l.ctx, eventlog.RegisterEventTypes{EventStore: eventStore, Types: []eventlog.EventType{{ID: eventType, Schema: []byte("true")}}})
	require.NoError(l.t, err)
	account := durable.Machine[int, command, string]{
		Version: 1,
		Apply:   func(events int, _ string) int { return events + 1 },
		Decide: func(_ int, c command) (durable.Decision[string], error) {
			return durable.Decision[string]{Events: []string{c.id}, Effects: []durable.EffectRequest{{ID: c.id, Kind: string(c.effect)}}}, nil
		},
	}
	return &service{
		load: l, db: db,
		invoice:  occurrence.Define[string]("send-invoice", occurrence.JobOptions{Attempts: l.form.attempts, Backoff: l.form.backoff}),
		accounts: durable.NewHost(db, account, &durable.HostOptions{Create: true}),
		bookings: newSource(),
		charges:  newSource(),
	}
}

func (s *service) mark(ctx context.Context, k kind, id string) error {
	_, err := s.db.Database().Collection(marksCollection).InsertOne(ctx, mark{Kind: k, Item: id, ShardKey: shardKeyOf(id)})
	return err
}

// shardKeyOf keeps a message's document beside its answer. For other items it is any shard.
func shardKeyOf(id string) int32 { return mongo.MessageShardKey(messageHandler, id) }

func namespace(number int) countersign.Namespace {
	return countersign.Namespace{EventStore: eventStore, Name: fmt.Sprint("tenant-", number)}
}

func (s *service) sendMessage(ctx context.Context, i item) error {
	return s.sendMessageWith(ctx, i, func() {})
}

// sendMessageWith calls afterWrite in the middle of the message's transaction.
func (s *service) sendMessageWith(ctx context.Context, i item, afterWrite func()) error {
	id := i.id()
	answer, err := once.Do(ctx, s.db, once.Message{Handler: messageHandler, ID: id}, func(ctx context.Context, tx *mongo.Tx) (string, error) {
		if err := s.mark(ctx, messages, id); err != nil {
			return "", err
		}
		afterWrite()
		if !s.load.form.hasJob(i.number) {
			return id, nil
		}
		// The job has no id, so a second commit would record a second job.
		_, err := s.invoice.Record(ctx, tx, id, &occurrence.RecordOptions{Scope: namespace(i.number / s.load.form.jobEvery % queueCount).Scope()})
		return id, err
	})
	if err == nil {
		assert.Equal(s.load.t, id, answer)
	}
	return err
}

// commit sends neighbouring items to one owner, so that the services compete for it.
func (s *service) commit(ctx context.Context, i item) error {
	owner := fmt.Sprint("account-", i.number/2%ownerCount)
	c := command{id: i.id(), effect: effectOf(i.number)}
	inbox := durable.Inbox{ID: c.id, Fingerprint: durable.Fingerprint([]byte(c.id))}
	committed, err := s.accounts.Handle(ctx, durable.Grant{Owner: owner}, inbox, c)
	if err != nil {
		return err
	}
	assert.True(s.load.t, committed.AckSafe())
	s.load.mu.Lock()
	defer s.load.mu.Unlock()
	if s.load.positions[owner] == nil {
		s.load.positions[owner] = map[uint64]string{}
	}
	if earlier, isTaken := s.load.positions[owner][committed.Through]; isTaken {
		assert.Equal(s.load.t, earlier, c.id, "two commits were told position %d of %s", committed.Through, owner)
	}
	s.load.positions[owner][committed.Through] = c.id
	return nil
}

// effectOf returns the kind of a commit's effect. Each owner has only one.
func effectOf(number int) kind {
	if number/2%2 == 0 {
		return transfers
	}
	return publications
}

func (s *service) appendEvent(ctx context.Context, i item) error {
	content, _ := json.Marshal(i.id())
	event := eventlog.Event{Type: eventType, Source: fmt.Sprint("till-", i.number%5), Content: content}
	_, err := receipt.Append(ctx, s.db, receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: eventlog.Log(namespace(i.number / 2 % sequenceCount)), Events: []eventlog.Event{event}},
		Occurrence:   i.id(), Effect: "append",
	})
	return err
}

func (s *service) book(ctx context.Context, i item) error   { return s.bookings.offer(ctx, i) }
func (s *service) charge(ctx context.Context, i item) error { return s.charges.offer(ctx, i) }

func (s *service) startRunners() {
	log := slog.New(complaintLog{s.load})
	s.startWorker(log)
	s.startRelays(log)
	s.startObservers(log)
	s.startGates(log)
}

func (s *service) startWorker(log *slog.Logger) {
	worker := occurrence.NewWorker(s.db, countersign.Scope{EventStore: eventStore}, occurrence.WorkerOptions{Lease: s.load.form.lease, Logger: log})
	occurrence.HandleTx(s.invoice, worker, s.db, func(ctx context.Context, _ *mongo.Tx, id string, _ occurrence.Claimed) error {
		s.load.advance(jobs)
		return s.mark(ctx, jobs, id)
	})
	s.load.startRunner(jobs, worker.Run)
}

func (s *service) startRelays(log *slog.Logger) {
	options := func(k kind) relay.Options {
		return relay.Options{Kinds: []string{string(k)}, Lease: s.load.form.lease, Logger: log}
	}
	inside := relay.NewTx(s.db, func(ctx context.Context, _ *mongo.Tx, p relay.Publication) error {
		s.load.advance(transfers)
		return s.mark(ctx, transfers, p.Effect.ID)
	}, options(transfers))
	s.load.startRunner(transfers, inside.Run)

	outside := relay.New(s.db, relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		s.load.advance(publications)
		s.load.receiver.receive(p)
		return nil
	}), options(publications))
	s.load.startRunner(publications, outside.Run)
}

func (s *service) startObservers(log *slog.Logger) {
	for number := range sequenceCount {
		observer, err := eventlog.NewTxObserver(s.db, func(ctx context.Context, _ *mongo.Tx, d eventlog.Delivery) error {
			s.load.advance(observations)
			var id string
			if err := json.Unmarshal(d.Content, &id); err != nil {
				return err
			}
			return s.mark(ctx, observations, id)
		}, eventlog.ObserverOptions{Name: "totals", Sequence: eventlog.Log(namespace(number)), Lease: s.load.form.lease, Logger: log})
		require.NoError(s.load.t, err)
		s.load.startRunner(observations, observer.Run)
	}
}

func (s *service) startGates(log *slog.Logger) {
	start := func(k kind, c ack.Contract, from *source, handle ack.Handler) {
		c.Version = 1
		c.OperationScope = string(k)
		c.RequiredEffect = "it happens once"
		c.EvidenceSource = "the test"
		c.Confirms = true
		c.Lease.Length = s.load.form.lease
		c.Retry.AttemptLimit = s.load.form.attempts
		c.Retention.Redelivery = 24 * time.Hour
		gate, err := ack.NewGate(s.db, c, ack.Options{Logger: log})
		require.NoError(s.load.t, err)
		s.load.startRunner(k, func(ctx context.Context) error { return gate.Run(ctx, from, handle) })
	}
	start(bookings, ack.Contract{Effect: ack.LocalAtomic}, s.bookings, ack.Atomic(s.db, func(ctx context.Context, _ *mongo.Tx, a *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{ID: a.Key}, s.mark(ctx, bookings, a.Key)
	}))
	provider := &s.load.provider
	start(charges, ack.Contract{Effect: ack.ExternalWithKey, Lookup: provider.lookUp}, s.charges, provider.charge)
}
