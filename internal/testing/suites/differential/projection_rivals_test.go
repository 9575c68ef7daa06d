package differential

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An interruptedDatabase runs something between the reads of the first page and its transaction.
type interruptedDatabase struct {
	*store.Database
	before func()
}

func (d *interruptedDatabase) InTx(ctx context.Context, body func(context.Context, store.Tx) error) error {
	if before := d.before; before != nil {
		d.before = nil
		before()
	}
	return d.Database.InTx(ctx, body)
}

// depositToEach commits one event to each of some owners, whose ids are a prefix and a number.
func depositToEach(t *testing.T, db *store.Database, prefix string, owners int, id string) {
	var commits sync.WaitGroup
	for n := range owners {
		commits.Go(func() {
			assert.NoError(t, errorOf(bookSavings(t.Context(), db, fmt.Sprint(prefix, n), id, deposited{1})))
		})
	}
	commits.Wait()
}

// A page of many owners reads no owner, and no checkpoint that it takes for new. Its save must still notice a rival.
func TestPageOfManyOwnersIsCheckedWhenItIsSaved(t *testing.T) {
	const owners = 18
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		ctx := t.Context()
		require.NoError(t, errorOf(peer.Worker{DB: db}.Do(ctx, peer.Prepare)))
		erase := func(owner string) {
			require.NoError(t, errorOf(db.EraseOwner(ctx, durable.EndOwner{Owner: owner, Operator: "ann"})))
		}
		deliver := func(name string, position uint64) {
			save := projection.SaveCheckpoint{Projection: name, Owner: name + "0", From: position - 1}
			save.Checkpoint.Through = position
			require.NoError(t, db.SaveCheckpoint(ctx, save))
		}
		rivals := map[string]func(name string, position uint64){
			"delivery": deliver,
			"erasure":  func(name string, _ uint64) { erase(name + "0") },
			"listed erasure": func(name string, _ uint64) {
				erase(name + "0")
				require.NoError(t, errorOf(db.ReadTail(ctx, eventlog.ReadTail{Sequence: projection.Feed()})))
			},
			"erasure in traffic": func(name string, _ uint64) {
				depositToEach(t, db, "other "+name, owners, "1")
				erase(name + "0")
			},
		}
		for rival, interfere := range rivals {
			for _, position := range []uint64{1, 2} { // at 2, the checkpoints exist
				if position == 2 && strings.Contains(rival, " ") {
					continue // every erasure deletes that checkpoint, so one is enough
				}
				name := fmt.Sprintf("%s at %d/", rival, position)
				interrupted := &interruptedDatabase{Database: db}
				apply := func(ctx context.Context, tx store.Tx, page []projection.News) error {
					for _, news := range page {
						if len(news.Records) == 0 {
							continue // the rows stay, to show what was applied
						}
						if err := peer.WriteRows(ctx, tx, news.Owner, news.Records); err != nil {
							return err
						}
					}
					return nil
				}
				options := projection.Options{IDPrefix: name, Logger: slog.New(slog.DiscardHandler)}
				rows := projection.NewTxPages(interrupted, name, apply, options)
				if position == 2 {
					depositToEach(t, db, name, owners, "earlier")
					require.NoError(t, rows.CatchUp(ctx))
				}
				depositToEach(t, db, name, owners, "last")
				interrupted.before = func() { interfere(name, position) }
				require.NoError(t, rows.CatchUp(ctx))
				got := countPagedRows(t, db)
				assert.EqualValues(t, position-1, got[name+"0"], name)
				for n := 1; n < owners; n++ {
					assert.EqualValues(t, position, got[fmt.Sprint(name, n)], name)
				}
			}
		}
	})
}
