package incident

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

var (
	transferFlow = flow.Define[string, string]("transfer", flow.Options{})
	billFlow     = flow.Define[string, string]("bill", flow.Options{})
	invoiceFlow  = flow.Define[string, string]("invoice", flow.Options{Attempts: 1})
	renewalFlow  = flow.Define[int, string]("renewal", flow.Options{})
	billItem     = flow.NewSignal[string]("item")
)

// FlowTrouble is flows that need attention. Each of its methods adds some to a store.
type FlowTrouble struct {
	db     *memory.Store
	worker *occurrence.Worker
}

// NewFlowTrouble adds nothing yet.
func NewFlowTrouble(db *memory.Store) *FlowTrouble {
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	transferFlow.Handle(worker, func(f *flow.Run, input string) (string, error) {
		account, isTransfer := strings.CutPrefix(input, "to ")
		if !isTransfer {
			return "credited", nil
		}
		credit, err := transferFlow.StartChild(f, "credit", account, flow.OrderKey(account))
		if err != nil {
			return "", err
		}
		return credit.Wait(f, "credited")
	})
	billFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) { return billItem.Await(f, "first item", 0) })
	invoiceFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("the connection was reset") })
	})
	renewalFlow.Handle(worker, func(f *flow.Run, round int) (string, error) { return renewalFlow.Continue(f, round+1) })
	return &FlowTrouble{db: db, worker: worker}
}

// Work runs the flows that are due.
func (f *FlowTrouble) Work(t testing.TB) {
	t.Helper()
	_, err := f.worker.RunDue(t.Context())
	require.NoError(t, err)
}

// Deadlock adds the transfers from-ann and from-bob. With their two children, they wait for each other.
func (f *FlowTrouble) Deadlock(t testing.TB) {
	t.Helper()
	for _, accounts := range [][2]string{{"ann", "bob"}, {"bob", "ann"}} {
		_, err := transferFlow.Start(t.Context(), f.db, "to "+accounts[1], &occurrence.RecordOptions{ID: "from-" + accounts[0], OrderKey: accounts[0]})
		require.NoError(t, err)
	}
	f.Work(t)
}

// LeaveUnread adds bills that complete with the first of their three signals.
func (f *FlowTrouble) LeaveUnread(t testing.TB, ids ...string) {
	t.Helper()
	for _, id := range ids {
		ref, err := billFlow.Start(t.Context(), f.db, "", &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
		for range 3 {
			require.NoError(t, billItem.Send(t.Context(), f.db, ref, Secret))
		}
	}
	f.Work(t)
}

// Spin adds a renewal that continues without waiting, until it has a warning. It overlooks as many signals as it is told.
func (f *FlowTrouble) Spin(t testing.TB, id string, signals int, advance func(time.Duration)) {
	t.Helper()
	ref, err := renewalFlow.Start(t.Context(), f.db, 1, &occurrence.RecordOptions{ID: id})
	require.NoError(t, err)
	for range signals {
		require.NoError(t, billItem.Send(t.Context(), f.db, ref, Secret))
	}
	for range flowstore.ManyIdleRounds {
		advance(flowstore.ShortestIdleRound)
		f.Work(t)
	}
}

// HoldInvoices adds two invoices that are held at their step charge, and lets 25 hours pass. The step of may is that old, and the one
// of june is new.
func (f *FlowTrouble) HoldInvoices(t testing.TB, advance func(time.Duration)) {
	t.Helper()
	const age = 25 * time.Hour
	for _, o := range []occurrence.RecordOptions{{ID: "may"}, {ID: "june", Delay: age}} {
		_, err := invoiceFlow.Start(t.Context(), f.db, "", &o)
		require.NoError(t, err)
	}
	f.Work(t)
	advance(age)
	f.Work(t)
}
