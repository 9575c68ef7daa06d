package command_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (w *workshop) enqueueMail(tenant string) {
	_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(w.Context(), w.db, 1, &occurrence.RecordOptions{Scope: countersign.Scope{EventStore: "default", Namespace: tenant}})
	require.NoError(w, err)
}

func (w *workshop) claimMails() (tenants []string) {
	for {
		claimed, err := w.db.ClaimOccurrences(w.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: "default"}, Worker: "w"})
		require.NoError(w, err)
		if len(claimed) == 0 {
			return tenants
		}
		tenants = append(tenants, claimed[0].Scope.Namespace)
	}
}

func TestPauseOfAllHoldsForNewTenantsUntilAnyResume(t *testing.T) {
	for resume, want := range map[string][]string{
		"-all mail":                 {"acme", "bolt", "cora"},
		"-all -tenant acme mail":    {"acme", "cora"},
		"-all -tenant nobody mail":  {"cora"},
		"trigger/default/bolt/mail": {"bolt", "cora"},
	} {
		w := newWorkshop(t)
		w.enqueueMail("acme")
		w.enqueueMail("bolt")
		assert.Contains(t, w.run(0, "pause -reason outage -dry-run -all mail"), "first such job later")
		assert.NotContains(t, w.run(0, "status"), "new tenants")
		w.run(0, "pause -reason outage -all mail")
		assert.Regexp(t, "mail .* new tenants are paused by .*: outage", w.run(0, "status"))
		w.enqueueMail("cora")
		require.Empty(t, w.claimMails())
		w.run(0, "verify")

		w.run(0, "resume -reason back "+resume)
		assert.NotRegexp(t, "new tenants|all tenants", w.run(0, "status"), resume)
		w.enqueueMail("dora")
		assert.ElementsMatch(t, append(want, "dora"), w.claimMails(), resume)
	}
}

func TestPauseOfAllTakesAKindWithoutAnActiveTenant(t *testing.T) {
	w := newWorkshop(t)
	w.enqueueMail("acme")
	w.run(0, "pause -reason unpaid -all -tenant acme mail")
	w.enqueueMail("bolt")
	require.Equal(t, []string{"bolt"}, w.claimMails())
	w.run(0, "pause -reason unpaid -all -tenant bolt mail")

	w.run(0, "pause -reason outage -all mail")
	w.enqueueMail("cora")
	assert.Empty(t, w.claimMails())
	assert.Contains(t, w.run(0, "audit"), "outage")
}

func TestPauseOfAllTakesAKindThatOnlyAWorkerKnows(t *testing.T) {
	for _, kind := range []string{"mail", "-name mail"} {
		w := newWorkshop(t)
		w.run(2, "pause -reason outage -all "+kind)

		worker := occurrence.NewWorker(w.db, countersign.Application("default"), occurrence.WorkerOptions{})
		occurrence.Define[int]("mail", occurrence.JobOptions{}).Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = worker.Run(ctx) })
		require.Eventually(t, func() bool {
			list, err := ops.ReadProcesses(ctx, w.db)
			return err == nil && len(list.Processes) > 0
		}, time.Minute, 10*time.Millisecond)
		w.run(0, "pause -reason outage -all "+kind)
		stop()
		running.Wait()
		w.run(0, "list -state waiting mail")

		w.enqueueMail("acme")
		require.Empty(t, w.claimMails())
		w.run(0, "verify")
		w.run(0, "resume -reason back mail")
		assert.Equal(t, []string{"acme"}, w.claimMails())
	}
}
