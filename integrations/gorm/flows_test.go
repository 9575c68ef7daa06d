package csgorm_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"
)

var (
	orderFlow  = flow.Define[string, string]("order", flow.Options{})
	paidSignal = flow.NewSignal[string]("paid")
	errSoldOut = flow.NewError("sold out")
)

type reservation struct{ ID int }

// A flowShop runs a flow that fails to reserve one item, reserves another, and waits for a signal.
type flowShop struct {
	t      *testing.T
	db     anyStore
	orm    *gorm.DB
	worker *occurrence.Worker
}

func newFlowShop(t *testing.T, s setup) *flowShop {
	db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
	require.NoError(t, orm.AutoMigrate(&reservation{}))
	reserve := func(failure error) func(context.Context, *csgorm.Tx) (int, error) {
		return func(_ context.Context, tx *csgorm.Tx) (int, error) {
			var row reservation
			if err := tx.DB.Create(&row).Error; err != nil {
				return 0, err
			}
			return row.ID, failure
		}
	}
	release := flow.UndoTx(func(_ context.Context, tx *csgorm.Tx, id int) error { return tx.DB.Delete(&reservation{ID: id}).Error })
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	orderFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		_, err := flow.Tx(f, csgorm.On(db, orm), "first choice", reserve(errSoldOut), release)
		assert.ErrorIs(t, err, errSoldOut)
		if _, err := flow.Tx(f, csgorm.On(db, orm), "second choice", reserve(nil), release); err != nil {
			return "", err
		}
		return paidSignal.Await(f, "payment", 0)
	})
	return &flowShop{t: t, db: db, orm: orm, worker: worker}
}

// work runs the due flows, and reports whether there were any.
func (s *flowShop) work() bool {
	handled, err := s.worker.RunDue(s.t.Context())
	require.NoError(s.t, err)
	return len(handled.Done)+len(handled.Failed)+len(handled.Postponed) > 0
}

func (s *flowShop) reservations() (n int64) {
	require.NoError(s.t, s.orm.Model(&reservation{}).Count(&n).Error)
	return n
}

func (s *flowShop) wait(id string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	return orderFlow.Ref(id).Wait(ctx, s.db)
}

type flowRequest = func(ctx context.Context, tx occurrence.Recorder) error

// flowTransactions send a request in a transaction, which then ends with an error or commits.
var flowTransactions = map[string]func(s *flowShop, id string, request flowRequest, end error) error{
	"once.Do": func(s *flowShop, id string, request flowRequest, end error) error {
		message := once.Message{Handler: "webhook", ID: id}
		_, err := once.Do(s.t.Context(), csgorm.On(s.db, s.orm), message, func(ctx context.Context, tx *csgorm.Tx) (bool, error) {
			require.NoError(s.t, request(ctx, tx))
			return true, end
		})
		return err
	},
	"savepoint": func(s *flowShop, _ string, request flowRequest, end error) (nested error) {
		require.NoError(s.t, csgorm.On(s.db, s.orm).InTx(s.t.Context(), func(ctx context.Context, tx *csgorm.Tx) error {
			nested = tx.DB.Transaction(func(*gorm.DB) error {
				require.NoError(s.t, request(ctx, tx))
				return end
			})
			return nil
		}))
		return nested
	},
	"of GORM": func(s *flowShop, _ string, request flowRequest, end error) error {
		var joined joinedTx
		err := s.orm.Transaction(func(tx *gorm.DB) error {
			joined = join(s.db, tx)
			require.NoError(s.t, request(s.t.Context(), joined.(occurrence.Recorder)))
			return end
		})
		if err == nil {
			joined.Committed()
		}
		return err
	},
}

func TestFlowsCommitWithTheRowsAndTransactionsOfGORM(t *testing.T) {
	onEachSetup(t, func(t *testing.T, setup setup) {
		s := newFlowShop(t, setup)
		var kept int64
		for name, inTx := range flowTransactions {
			commit := func(what string, request flowRequest) {
				id := name + ": " + what
				require.ErrorIs(t, inTx(s, id, request, errMine), errMine, id)
				require.False(t, s.work(), "%s: a flow has run after the rollback", id)
				require.NoError(t, inTx(s, id, request, nil), id)
				require.True(t, s.work(), id)
			}
			start := func(id string) flow.Ref[string] {
				commit("start "+id, func(ctx context.Context, tx occurrence.Recorder) error {
					_, err := orderFlow.Start(ctx, tx, "lamp", &occurrence.RecordOptions{ID: id})
					return err
				})
				require.Equal(t, kept+1, s.reservations(), "%s: only the step that has succeeded leaves a row", name)
				return orderFlow.Ref(id)
			}

			cancelled := start(name + " cancelled")
			commit("cancel", func(ctx context.Context, tx occurrence.Recorder) error {
				return cancelled.Cancel(ctx, tx, "no longer wanted")
			})
			_, err := s.wait(cancelled.ID())
			require.ErrorIs(t, err, flow.ErrCancelled, name)
			require.Equal(t, kept, s.reservations(), name)

			paid := start(name + " paid")
			commit("send", func(ctx context.Context, tx occurrence.Recorder) error { return paidSignal.Send(ctx, tx, paid, "paid") })
			result, err := s.wait(paid.ID())
			require.NoError(t, err, name)
			assert.Equal(t, "paid", result, name)
			kept++
			require.Equal(t, kept, s.reservations(), name)
		}
	})
}
