package snippets_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/store/sqlite"
)

// describeLog returns a recipe's Read function, with an entry for each event of the log.
func describeLog(describe func(eventlog.Recorded) string) func(*recipe.Process) ([]string, error) {
	return func(p *recipe.Process) (entries []string, _ error) {
		for e, err := range eventlog.Events(context.Background(), p.DB, eventlog.ReadEvents{Sequence: eventlog.Log(europe)}) {
			if err != nil {
				return nil, err
			}
			entries = append(entries, describe(e))
		}
		return entries, nil
	}
}

func TestRecipeCopyIntoTheLog(t *testing.T) {
	command := func(owner, id string, c Command) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
			log := eventlog.NewClient(p.DB, eventlog.Log(europe))
			inbox := durable.Inbox{ID: id, PublishedAt: sentAt}
			err := p.DB.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
				_, events, err := newOrderHost(tx).HandleEvents(ctx, durable.Grant{Owner: owner}, inbox, c)
				if err != nil {
					return err
				}
				return copyToLog(ctx, log.In(tx), orderMachine, owner, events)
			})
			if durable.RefusesDelivery(err) {
				return nil
			}
			return err
		}
	}
	recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			types := []eventlog.EventType{{ID: "owner-changed", Schema: []byte("true")}}
			_, err := p.DB.RegisterEventTypes(context.Background(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
			return err
		},
		Steps: []recipe.Step{
			recipe.At(0, command("order-1", "1", Add{Item: "book"}), command("order-2", "2", Pay{Cents: 5})),
		},
		Read: describeLog(func(e eventlog.Recorded) string { return fmt.Sprintf("%s %s", e.Source, e.Content) }),
		Want: []string{`order-1 {"type":"added","data":{"Item":"book"}}`, `order-2 {"type":"paid","data":{"Cents":5}}`},
	}.Check(t)
}

func TestRecipeImportIntoTheLog(t *testing.T) {
	runImport := func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		return importIntoLog(ctx, p.DB, europe, readInBatches(oldEvents, 2))
	}
	recipe.Recipe{
		Deploy: registerOrderEvents,
		Steps:  []recipe.Step{recipe.At(0, runImport)},
		Read: describeLog(func(e eventlog.Recorded) string {
			return fmt.Sprintf("%d: %s on %s", e.Number, e.Source, e.Occurred.Format(time.DateOnly))
		}),
		Want: []string{"0: b on 2020-05-02", "1: a on 2020-05-01", "2: b on 2020-05-03"},
	}.Check(t)
}

func TestRecipeReaderWithItsOwnCursor(t *testing.T) {
	recipe.Recipe{
		Tables: cursorTables,
		Deploy: func(p *recipe.Process) error {
			p.Service.Add(func(ctx context.Context) error { return readLog(ctx, p.DB, europe, rankEvent) })
			p.CatchUp = func(ctx context.Context) error {
				return p.DB.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
					_, err := applyPage(ctx, tx, europe, rankEvent)
					return err
				})
			}
			return registerOrderEvents(p)
		},
		Steps: []recipe.Step{recipe.At(0, invoiceMessage("a", 100), invoiceMessage("b", 5))},
		Rows:  "SELECT 'event ' || number || ' has rank ' || rank FROM ranks",
		Want:  []string{"event 0 has rank 0", "event 1 has rank 1"},
	}.Check(t)
}
