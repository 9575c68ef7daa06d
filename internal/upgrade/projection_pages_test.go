//go:build unix && releases

package upgrade

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The release and this version's pages take a projection over from each other, also in the middle of a history.
func TestProjectionPagesAndTheReleaseTakeTurns(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	program := releasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		withPair(t, program, at, func(p pair) {
			p.do(p.older, peer.Prepare)
			switch db := p.db.(type) {
			case *sqlite.Store:
				projectInTurns(p, db)
			case *postgres.Store:
				projectInTurns(p, db)
			default:
				projectInTurns(p, db.(*mongo.Store))
			}
		})
	})
}

func projectInTurns[T store.Backend](p pair, db projection.TxBackend[T]) {
	const owners, rounds, recordsPerRound = 7, 4, 15
	ctx := p.Context()
	newRows := func(beforePage func()) *projection.Projection {
		return projection.NewTxPages(db, peer.RowsProjection, func(ctx context.Context, tx T, page []projection.News) error {
			beforePage()
			for _, news := range page {
				if err := peer.WriteRows(ctx, tx, news.Owner, news.Records); err != nil {
					return err
				}
			}
			return nil
		}, projection.Options{})
	}
	rows := newRows(func() {})
	entities := projection.New(db, peer.EntitiesProjection, peer.EntityOf, projection.Options{})
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	want := map[string][]string{}
	for round := range rounds {
		inbox := durable.Inbox{ID: fmt.Sprint(round)}
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: "snapshot", Create: true, ExpectedPosition: uint64(round), Inbox: inbox, State: durable.Replace(payload),
		})
		require.NoError(p, err)
		for n := round; n < owners; n++ {
			owner := fmt.Sprint("owner-", n)
			c := durable.Commit{Owner: owner, Create: true, ExpectedPosition: uint64(len(want[owner])), Inbox: inbox}
			for range recordsPerRound {
				c.State.AppendEvents = append(c.State.AppendEvents, payload)
				want[owner] = append(want[owner], fmt.Sprintf(`{"position":%d}`, len(want[owner])+1))
			}
			_, err := db.CommitOwner(ctx, c)
			require.NoError(p, err)
		}
		if round > 0 {
			owner := fmt.Sprint("owner-", round-1)
			_, err := p.db.EraseOwner(ctx, durable.EndOwner{Owner: owner, Operator: "ann"})
			require.NoError(p, err)
			want[owner] = append(want[owner], `{"position":0}`)
		}

		if round%2 == 0 {
			stopping, stop := context.WithCancel(ctx)
			pages := 0
			err := newRows(func() {
				if pages++; pages == 2 {
					stop()
				}
			}).CatchUp(stopping)
			stop()
			require.ErrorIs(p, err, context.Canceled)
			p.do(p.older, peer.Project)
		} else {
			require.NoError(p, rows.CatchUp(ctx))
			require.NoError(p, entities.CatchUp(ctx))
		}
		require.NoError(p, rows.WaitCaughtUp(ctx))
		require.NoError(p, entities.WaitCaughtUp(ctx))
	}

	got := map[string][]string{}
	for e, err := range eventlog.Events(ctx, db, eventlog.ReadEvents{Sequence: peer.ProjectedRows}) {
		require.NoError(p, err)
		got[e.Source] = append(got[e.Source], string(e.Content))
	}
	assert.Equal(p, want, got)
	for report, err := range entities.ReconcileAll(ctx) {
		require.NoError(p, err)
		assert.Equal(p, proof.Healthy, report.Health, report.Owner)
	}
	assert.Empty(p, p.do(p.older, peer.Verify))
}
