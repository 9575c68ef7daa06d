package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	ours "github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const ownersOfCaller = 31 // so there are about 500 owners

// watermillPoll replaces Watermill's default of a second, with which a turn would mostly measure that wait.
const watermillPoll = 10 * time.Millisecond

// openForRelay opens an empty database. The pool is for peers, and nil for SQLite.
func openForRelay(b *testing.B, kind string) (ours.Backend, *pgxpool.Pool) {
	b.Helper()
	if kind == "sqlite" {
		db, err := sqlite.Open(b.Context(), filepath.Join(b.TempDir(), "ours.db"), nil)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = db.Close() })
		return db, nil
	}
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN names no server")
	}
	pool, err := pgxpool.New(b.Context(), dsn+"&pool_max_conns=20")
	if err != nil {
		b.Fatal(err)
	}
	schema := fmt.Sprintf("bench_%x", rand.Uint64())
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		pool.Close()
	})
	db, err := postgres.Open(b.Context(), dsn, &postgres.Options{Schema: schema})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = db.Close() })
	return db, pool
}

// commitEffects makes commits from 16 callers, each for an owner's event and some effects.
func commitEffects(b *testing.B, db durable.Store, commits, some int) time.Duration {
	b.Helper()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: content}
	var made [callers]int
	return timeCalls(b, commits, func(caller int) error {
		owner, position := caller+callers*(made[caller]%ownersOfCaller), made[caller]/ownersOfCaller
		made[caller]++
		effects := make([]durable.Intent, some)
		for i := range effects {
			effects[i] = durable.Intent{ID: fmt.Sprint(position, "-", i), Payload: payload}
		}
		_, err := db.CommitOwner(context.Background(), durable.Commit{
			Owner: fmt.Sprint("order-", owner), Create: true, ExpectedPosition: uint64(position), //nolint:gosec // it is small
			Inbox: durable.Inbox{ID: fmt.Sprint(position)}, State: durable.Append(payload), Effects: effects,
		})
		return err
	})
}

// orderPlaced returns the message of the guide.
func orderPlaced(order string, payload []byte) relay.Message {
	return relay.Message{Kind: "orders.placed", Key: order, ID: "placed", Payload: payload}
}

// sendOrders sends a message for each of n orders, one in a call.
func sendOrders(b *testing.B, db relay.Store, n int) {
	b.Helper()
	var orders atomic.Int64
	timeCalls(b, n, func(int) error {
		return relay.Send(context.Background(), db, orderPlaced(fmt.Sprint("order-", orders.Add(1)), content))
	})
}

func succeed(context.Context, relay.Publication) error { return nil }

// relayEffects runs a relay until n effects are published and have their receipts, and commit at the same time.
func relayEffects(b *testing.B, db relay.Store, n int, publish relay.PublisherFunc, commit func()) time.Duration {
	b.Helper()
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	var published atomic.Int64
	counted := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		err := publish(ctx, p)
		if err == nil && published.Add(1) == int64(n) {
			stop()
		}
		return err
	})
	ended := make(chan error, 1)
	began := time.Now()
	go func() { // Run returns when the receipts are stored, and does not wait for a publication that hangs
		ended <- relay.New(db, counted, relay.Options{StopTimeout: time.Nanosecond}).Run(ctx)
	}()
	commit()
	if b.Failed() {
		b.FailNow()
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		b.Error(err)
	}
	return time.Since(began)
}

// BenchmarkRelay measures how many messages per second a relay brings from Postgres to a publisher that does nothing: from a backlog,
// or while 16 callers write them. This library's callers commit an event, an inbox record and an effect, and each effect gets a
// receipt. The peer's callers write the message, and in "live" also an event and an inbox record in the same transaction. An
// iteration is one turn of each side, on new tables.
//
// The effects belong to about 500 owners. In "keys", the backlog comes from relay.Send instead, with a key for each
// message. In "slow" it does too, and each publication takes a millisecond.
func BenchmarkRelay(b *testing.B) {
	for _, p := range []peer{
		{name: "keys/batch=100", hasBacklog: true, hasKeyForEach: true},
		{name: "slow/batch=1000", hasBacklog: true, hasKeyForEach: true, batch: 1000, takes: time.Millisecond},
		{name: "backlog/batch=100", hasBacklog: true},
		{name: "backlog/batch=1000", hasBacklog: true, batch: 1000},
		{name: "backlog/forwarder", hasBacklog: true, forward: true},
		{name: "live/batch=100"},
		{name: "live/forwarder", forward: true},
	} {
		b.Run(p.name, func(b *testing.B) {
			n := scaled(20_000)
			publish := func(context.Context, relay.Publication) error {
				time.Sleep(p.takes)
				return nil
			}
			_, pool := openForRelay(b, "postgres")
			this := func() float64 {
				db, _ := openForRelay(b, "postgres")
				commit := func() { commitEffects(b, db, n, 1) }
				if p.hasKeyForEach {
					commit = func() { sendOrders(b, db, n) }
				}
				if p.hasBacklog {
					commit()
					commit = func() {}
				}
				return float64(n) / relayEffects(b, db, n, publish, commit).Seconds()
			}
			compareTurns(b, "msgs/s", "x-watermill", this, func() float64 { return float64(n) / relayWithWatermill(b, pool, p, n).Seconds() })
		})
	}
}

// A peer is a way to use Watermill.
type peer struct {
	name       string
	batch      int // 0 is the default: 100
	forward    bool
	hasBacklog bool // the messages are written before it starts

	takes time.Duration // for each publication of both sides

	hasKeyForEach bool // of this library's messages, which then come from relay.Send
}

// A counter is a publisher that does nothing, and closes done after a number of messages.
type counter struct {
	left atomic.Int64
	done chan struct{}
}

func (c *counter) Publish(_ string, all ...*message.Message) error {
	if c.left.Add(-int64(len(all))) == 0 {
		close(c.done)
	}
	return nil
}

func (*counter) Close() error { return nil }

// relayWithWatermill publishes n messages into a table from 16 callers, and receives them at the same time, or
// afterwards if they are a backlog. Then only the time to receive them counts.
func relayWithWatermill(b *testing.B, pool *pgxpool.Pool, p peer, n int) time.Duration {
	b.Helper()
	topic := fmt.Sprintf("bench_%x", rand.Uint64())
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), fmt.Sprintf(`DROP TABLE IF EXISTS "watermill_%s", "watermill_offsets_%[1]s"`, topic))
	})
	db, schema := watermillsql.BeginnerFromPgx(pool), watermillsql.DefaultPostgreSQLSchema{SubscribeBatchSize: p.batch}
	subscriber, err := watermillsql.NewSubscriber(db, watermillsql.SubscriberConfig{
		SchemaAdapter: schema, OffsetsAdapter: watermillsql.DefaultPostgreSQLOffsetsAdapter{}, InitializeSchema: true, PollInterval: watermillPoll,
	}, nil)
	if err != nil {
		b.Fatal(err)
	}
	if err := subscriber.SubscribeInitialize(topic); err != nil {
		b.Fatal(err)
	}
	send := func(db watermillsql.ContextExecutor) error {
		publisher, err := watermillsql.NewPublisher(db, watermillsql.PublisherConfig{SchemaAdapter: schema}, nil)
		if err != nil {
			return err
		}
		msg := message.NewMessage(watermill.NewUUID(), content)
		if p.forward {
			return forwarder.NewPublisher(publisher, forwarder.PublisherConfig{ForwarderTopic: topic}).Publish(topic, msg)
		}
		return publisher.Publish(topic, msg)
	}
	call := func(int) error { return send(db) }
	if !p.hasBacklog {
		call = outbox(b, pool, topic, send)
	}
	publish := func() {
		timeCalls(b, n, call)
		if b.Failed() {
			b.FailNow()
		}
	}
	if p.hasBacklog {
		publish()
	}
	received := &counter{done: make(chan struct{})}
	received.left.Store(int64(n))
	began := time.Now()
	if p.forward {
		f, err := forwarder.NewForwarder(subscriber, received, watermill.NopLogger{}, forwarder.Config{ForwarderTopic: topic})
		if err != nil {
			b.Fatal(err)
		}
		go func() { _ = f.Run(b.Context()) }()
		defer func() { _ = f.Close() }()
	} else {
		messages, err := subscriber.Subscribe(b.Context(), topic)
		if err != nil {
			b.Fatal(err)
		}
		go func() {
			for msg := range messages {
				time.Sleep(p.takes)
				_ = received.Publish(topic, msg)
				msg.Ack()
			}
		}()
	}
	if !p.hasBacklog {
		publish()
	}
	<-received.done
	took := time.Since(began)
	_ = subscriber.Close()
	return took
}

// outbox returns a call that sends a message in a transaction with an event and an inbox record.
func outbox(b *testing.B, pool *pgxpool.Pool, name string, send func(watermillsql.ContextExecutor) error) func(caller int) error {
	b.Helper()
	_, err := pool.Exec(b.Context(), fmt.Sprintf(`CREATE TABLE "events_%s" (owner bigint, position bigint, body bytea, PRIMARY KEY (owner, position));
		CREATE TABLE "inbox_%[1]s" (owner bigint, id text, PRIMARY KEY (owner, id))`, name))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), fmt.Sprintf(`DROP TABLE "events_%s", "inbox_%[1]s"`, name))
	})
	event, inbox := fmt.Sprintf(`INSERT INTO "events_%s" VALUES ($1, $2, $3)`, name), fmt.Sprintf(`INSERT INTO "inbox_%s" VALUES ($1, $2)`, name)
	var made [callers]int
	return func(caller int) error {
		made[caller]++
		return pgx.BeginFunc(context.Background(), pool, func(tx pgx.Tx) error {
			if _, err := tx.Exec(context.Background(), event, caller, made[caller], content); err != nil {
				return err
			}
			if _, err := tx.Exec(context.Background(), inbox, caller, fmt.Sprint(made[caller])); err != nil {
				return err
			}
			return send(watermillsql.TxFromPgx(tx))
		})
	}
}

// BenchmarkRelayDrain publishes b.N effects while 500,000 are pending, and compares that with 50,000.
func BenchmarkRelayDrain(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres"} {
		b.Run(kind, func(b *testing.B) {
			if b.N == 1 { // package testing begins with it, and it would take as long
				return
			}
			drain := func(pending int) time.Duration {
				db, _ := openForRelay(b, kind)
				commitEffects(b, db, pending/100, 100)
				return relayEffects(b, db, b.N, succeed, func() {})
			}
			smallTime, largeTime := drain(scaled(50_000)), drain(scaled(500_000))
			b.ReportMetric(float64(b.N)/largeTime.Seconds(), "msgs/s")
			b.ReportMetric(smallTime.Seconds()/largeTime.Seconds(), "x-50k")
		})
	}
}

// BenchmarkRelayBesideFailures publishes b.N effects of about 500 owners, and compares that with the same beside an owner whose
// publication hangs and one whose publications fail.
func BenchmarkRelayBesideFailures(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres"} {
		b.Run(kind, func(b *testing.B) {
			if b.N == 1 { // package testing begins with it
				return
			}
			drain := func(others ...string) time.Duration {
				db, _ := openForRelay(b, kind)
				payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: content}
				for _, owner := range others {
					c := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "1", Payload: payload}}}
					if _, err := db.CommitOwner(b.Context(), c); err != nil {
						b.Fatal(err)
					}
				}
				commitEffects(b, db, b.N/50, 50)
				return relayEffects(b, db, b.N/50*50, func(ctx context.Context, p relay.Publication) error {
					switch p.Owner {
					case "hangs":
						<-ctx.Done()
						return ctx.Err()
					case "fails":
						return errors.New("on purpose")
					}
					return nil
				}, func() {})
			}
			var alone, beside time.Duration
			for range 3 { // in turns
				alone += drain()
				beside += drain("hangs", "fails")
			}
			b.ReportMetric(3*float64(b.N)/beside.Seconds(), "msgs/s")
			b.ReportMetric(alone.Seconds()/beside.Seconds(), "x-rate-without-failures")
		})
	}
}
