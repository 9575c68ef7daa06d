package readmodels

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/hallgren/eventsourcing"
	"github.com/hallgren/eventsourcing/aggregate"
	hallgren "github.com/hallgren/eventsourcing/eventstore/sql"
	"github.com/jackc/pgx/v5"
)

var liveOptions = projection.Options{IDPrefix: "cart-"}

func openLiveNewTx(b *testing.B, d database) liveService {
	return openLiveProjections(b, d, func(db *store.Database, name string, model int) *projection.Projection {
		return projection.NewTx(db, name, func(ctx context.Context, tx store.Tx, cart string, records []durable.Record) error {
			for _, r := range records {
				e, err := cartMachine.Decode(cart, r)
				if err != nil {
					return err
				}
				if _, err := tx.(*postgres.Tx).PGX.Exec(ctx, insertLiveSale, model, cart, e.(Added).Cents); err != nil {
					return err
				}
			}
			return nil
		}, liveOptions)
	})
}

func openLiveNewTxPages(b *testing.B, d database) liveService {
	return openLiveProjections(b, d, func(db *store.Database, name string, model int) *projection.Projection {
		return projection.NewTxPages(db, name, func(ctx context.Context, tx store.Tx, page []projection.News) error {
			var batch pgx.Batch
			for _, news := range page {
				for _, r := range news.Records {
					e, err := cartMachine.Decode(news.Owner, r)
					if err != nil {
						return err
					}
					batch.Queue(insertLiveSale, model, news.Owner, e.(Added).Cents)
				}
			}
			return tx.(*postgres.Tx).PGX.SendBatch(ctx, &batch).Close()
		}, liveOptions)
	})
}

// A liveConstructor returns the projection of one read model.
type liveConstructor func(db *store.Database, name string, model int) *projection.Projection

func openLiveProjections(b *testing.B, d database, newProjection liveConstructor) liveService {
	db := d.openStore(b)
	host := durable.NewHost(db, cartMachine, &durable.HostOptions{Create: true})
	service := liveService{send: func(ctx context.Context, cart string) error { return sendCommand(ctx, host, cart) }}
	for model := range liveModels {
		service.models = append(service.models, newProjection(db, fmt.Sprint("sales-", model), model).Run)
	}
	return service
}

// Cart is the peer's aggregate. The peer decodes only the events of registered aggregates, which it finds by name.
type Cart struct{ aggregate.Root }

// Register implements the peer's interface for aggregates.
func (*Cart) Register(register aggregate.RegisterFunc) { register(&Added{}) }

// Transition implements the peer's interface for aggregates. Nothing calls it, because commands use the SQL store.
func (*Cart) Transition(eventsourcing.Event) {}

// hallgrenPace is how often the peer's projections poll. It only matters if a trigger has found a projection busy,
// because the peer then drops the trigger.
const hallgrenPace = time.Second

// openLiveHallgren triggers the peer's projections after each command, which works only within one process. Their
// cursors are safe because commands arrive one by one. Concurrent commands could commit out of the order of their
// numbers.
func openLiveHallgren(b *testing.B, d database) liveService {
	aggregate.Register(&Cart{})
	s := openBaseline(b, "hallgren", d)
	events, err := hallgren.NewPostgres(s.db)
	must(b, err)
	s.useHallgren(events)
	d.exec(b, "CREATE TABLE live_cursors (model int PRIMARY KEY, seq bigint)")

	var service liveService
	var projections []*eventsourcing.Projection
	for model := range liveModels {
		d.exec(b, fmt.Sprintf("INSERT INTO live_cursors VALUES (%d, 0)", model))
		p := eventsourcing.NewProjection(events.All(0), func(e eventsourcing.Event) error {
			return commitLiveSale(b.Context(), s.db, model, e)
		})
		projections = append(projections, p)
		service.models = append(service.models, func(ctx context.Context) error { return p.Run(ctx, hallgrenPace) })
	}
	group := eventsourcing.NewProjectionGroup(projections...)
	service.send = func(ctx context.Context, cart string) error {
		defer group.TriggerAsync()
		return s.sendCommand(ctx, cart)
	}
	return service
}

// commitLiveSale commits the row of an event together with the read model's cursor.
func commitLiveSale(ctx context.Context, db *sql.DB, model int, e eventsourcing.Event) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, insertLiveSale, model, e.AggregateID(), e.Data().(*Added).Cents); err != nil {
		return err
	}
	const moveCursor = "UPDATE live_cursors SET seq = $1 WHERE model = $2"
	if _, err := tx.ExecContext(ctx, moveCursor, int64(e.GlobalVersion()), model); err != nil {
		return err
	}
	return tx.Commit()
}
