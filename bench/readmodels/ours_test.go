package readmodels

import (
	"context"
	"crypto/rand"
	"slices"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

var shopLog = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "main"})

// Event is any event of a cart.
type Event any

// cartMachine keeps the total of a cart.
var cartMachine = durable.Machine[int, Added, Event]{
	Version: 1,
	Codecs:  []durable.Codec{durable.Types(2, map[string]Event{"added": Added{}})},
	Apply:   func(cents int, e Event) int { return cents + e.(Added).Cents },
	Decide: func(_ int, add Added) (durable.Decision[Event], error) {
		return durable.Decision[Event]{Events: []Event{add}}, nil
	},
}

func sendCommand(ctx context.Context, host *durable.Host[int, Added, Event], cart string) error {
	_, err := host.Handle(ctx, durable.Grant{Owner: cart}, durable.Inbox{ID: rand.Text(), PublishedNow: true}, added)
	return err
}

// A filler adds the events with the numbers from..before-1 to a store.
type filler func(b *testing.B, db *store.Database, from, before int)

func fillLog(b *testing.B, db *store.Database, from, before int) {
	types := []eventlog.EventType{{ID: "added", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(b.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	must(b, err)
	for ; from < before; from += eventlog.MaxEvents {
		events := make([]eventlog.Event, min(eventlog.MaxEvents, before-from))
		for i := range events {
			events[i] = eventlog.Event{Type: "added", Source: cartID((from + i) / 10), Content: addedJSON}
		}
		_, err := db.AppendEvents(b.Context(), eventlog.AppendEvents{Sequence: shopLog, Events: events})
		must(b, err)
	}
}

func fillOwners(eventsEach int) filler {
	return func(b *testing.B, db *store.Database, from, before int) {
		var event Event = added
		encoded, err := cartMachine.Codecs[0].Encode(&event)
		must(b, err)
		history := slices.Repeat([]durable.Payload{{SchemaVersion: 1, CodecVersion: 2, Bytes: encoded}}, eventsEach)
		must(b, spread(256, (before-from)/eventsEach, func(i int) error {
			_, err := db.CommitOwner(b.Context(), durable.Commit{
				Owner: cartID(from/eventsEach + i), Create: true, Inbox: durable.Inbox{ID: "first"}, State: durable.Append(history...),
			})
			return err
		}))
	}
}

// builders build the read model under a new name, each with the constructor that its key names.
var builders = map[string]func(ctx context.Context, db *store.Database) error{
	"NewTxPageObserver": func(ctx context.Context, db *store.Database) error {
		o, err := eventlog.NewTxPageObserver(db, applyEvents, eventlog.ObserverOptions{Name: rand.Text(), Sequence: shopLog})
		if err != nil {
			return err
		}
		return o.CatchUp(ctx)
	},
	"NewTxObserver": func(ctx context.Context, db *store.Database) error {
		o, err := eventlog.NewTxObserver(db, func(ctx context.Context, tx store.Tx, d eventlog.Delivery) error {
			return applyEvents(ctx, tx, []eventlog.Delivery{d})
		}, eventlog.ObserverOptions{Name: rand.Text(), Sequence: shopLog})
		if err != nil {
			return err
		}
		return o.CatchUp(ctx)
	},
	"NewTxPages": func(ctx context.Context, db *store.Database) error {
		return projection.NewTxPages(db, rand.Text(), applyNews, projection.Options{IDPrefix: "cart-"}).CatchUp(ctx)
	},
	"NewTx":           builderOfNewTx(0),
	"ConcurrentNewTx": builderOfNewTx(16),
}

func builderOfNewTx(concurrency int) func(ctx context.Context, db *store.Database) error {
	return func(ctx context.Context, db *store.Database) error {
		return projection.NewTx(db, rand.Text(), func(ctx context.Context, tx store.Tx, owner string, records []durable.Record) error {
			return applyNews(ctx, tx, []projection.News{{Owner: owner, Records: records}})
		}, projection.Options{IDPrefix: "cart-", Concurrency: concurrency}).CatchUp(ctx)
	}
}

func applyEvents(ctx context.Context, tx store.Tx, page []eventlog.Delivery) error {
	var rows sales
	for _, d := range page {
		if err := rows.addJSON(d.Source, d.Content); err != nil {
			return err
		}
	}
	return insertSales(ctx, tx, rows)
}

func applyNews(ctx context.Context, tx store.Tx, page []projection.News) error {
	var rows sales
	for _, news := range page {
		for _, r := range news.Records {
			e, err := cartMachine.Decode(news.Owner, r)
			if err != nil {
				return err
			}
			rows.add(news.Owner, e.(Added))
		}
	}
	return insertSales(ctx, tx, rows)
}

func insertSales(ctx context.Context, tx store.Tx, rows sales) error {
	if tx, isSQLite := tx.(*sqlite.Tx); isSQLite {
		return rows.insertOnSQLite(ctx, tx.SQL)
	}
	_, err := tx.(*postgres.Tx).PGX.Exec(ctx, insertSalesOnPostgres, rows.carts, rows.cents)
	return err
}
