package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// BenchmarkRelayAtRate measures what an outbox message costs on Postgres at 500 a second. As in the guide, each is sent
// in the transaction that inserts its order, and has that order's key. The costs include this transaction. Each side
// runs alone in a new database, and nothing else may use the server. Run it with -benchtime 1x.
func BenchmarkRelayAtRate(b *testing.B) {
	steady := load{rate: 500, warmUp: scaled(2 * time.Second), length: max(scaled(6*time.Second), time.Second)}
	for pair := range 3 { // the sides alternate, so that a slow minute of the machine hits both
		b.Run(fmt.Sprint("countersign-", pair), func(b *testing.B) { measureLife(b, ourOutbox{}, steady) })
		b.Run(fmt.Sprint("watermill-", pair), func(b *testing.B) { measureLife(b, watermillOutbox{}, steady) })
	}
}

// receive passes the payload of a published message to the measurement.
func receive(payload []byte, work func(lifeJob)) error {
	var sent lifeJob
	if err := json.Unmarshal(payload, &sent); err != nil {
		return err
	}
	work(sent)
	return nil
}

// ourOutbox is a relay with default options.
type ourOutbox struct{}

func (ourOutbox) migrate(b *testing.B, pool *pgxpool.Pool) { ourLife{}.migrate(b, pool) }

func (ourOutbox) start(b *testing.B, pool *pgxpool.Pool, _ load, work func(lifeJob)) lifeService {
	db, err := postgres.New(b.Context(), pool, nil)
	must(b, err)
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error { return receive(p.Effect.Payload.Bytes, work) })
	ctx, cancel := context.WithCancel(b.Context())
	ended := make(chan error, 1)
	go func() { ended <- relay.New(db, publish, relay.Options{}).Run(ctx) }()
	return lifeService{
		handle: func(ctx context.Context, id string) error {
			return db.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
				if _, err := tx.PGX.Exec(ctx, insertLifeOrder, id); err != nil {
					return err
				}
				payload, err := json.Marshal(newLifeJob(id))
				if err != nil {
					return err
				}
				return relay.Send(ctx, tx, orderPlaced(id, payload))
			})
		},
		stop: func() error {
			cancel()
			if err := <-ended; !errors.Is(err, context.Canceled) {
				return errors.Join(err, db.Close())
			}
			return db.Close()
		},
	}
}

// watermillOutbox is a subscriber with batches of 100, which is the default.
type watermillOutbox struct{}

func (watermillOutbox) migrate(*testing.B, *pgxpool.Pool) {} // the subscriber creates its tables

func (watermillOutbox) start(b *testing.B, pool *pgxpool.Pool, _ load, work func(lifeJob)) lifeService {
	const topic = "orders"
	schema := watermillsql.DefaultPostgreSQLSchema{}
	subscriber, err := watermillsql.NewSubscriber(watermillsql.BeginnerFromPgx(pool), watermillsql.SubscriberConfig{
		SchemaAdapter: schema, OffsetsAdapter: watermillsql.DefaultPostgreSQLOffsetsAdapter{}, InitializeSchema: true, PollInterval: watermillPoll,
	}, nil)
	must(b, err)
	messages, err := subscriber.Subscribe(b.Context(), topic)
	must(b, err)
	var receiving sync.WaitGroup
	var failure error
	receiving.Go(func() {
		for msg := range messages {
			failure = errors.Join(failure, receive(msg.Payload, work))
			msg.Ack()
		}
	})
	return lifeService{
		handle: func(ctx context.Context, id string) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				if _, err := tx.Exec(ctx, insertLifeOrder, id); err != nil {
					return err
				}
				payload, err := json.Marshal(newLifeJob(id))
				if err != nil {
					return err
				}
				publisher, err := watermillsql.NewPublisher(watermillsql.TxFromPgx(tx), watermillsql.PublisherConfig{SchemaAdapter: schema}, nil)
				if err != nil {
					return err
				}
				return publisher.Publish(topic, message.NewMessage(watermill.NewUUID(), payload))
			})
		},
		stop: func() error {
			err := subscriber.Close()
			receiving.Wait()
			return errors.Join(err, failure)
		},
	}
}
