package browser_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// newFleet returns a store with a process and three remote workers. One has an old version, one says nothing about itself, and one is silent.
func newFleet(t *testing.T, suffix string) *memory.Store {
	db := memory.New()
	program := "shop" + suffix
	require.NoError(t, ops.NameProcess(db, program, "v1.5.0"))
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	for _, kind := range []string{"send-invoice", "ask-for-review", "export" + suffix} {
		w.Handle(kind, func(context.Context, occurrence.Claimed) error { return nil })
	}
	var running sync.WaitGroup
	running.Go(func() { _ = w.Run(t.Context()) })
	t.Cleanup(func() {
		running.Wait()
		require.NoError(t, db.Close())
	})

	workers, _ := port.WorkersOf(db)
	attend := func(worker string, o registry.Origin) registry.Attendance {
		a := registry.Attendance{Worker: worker + suffix, ID: "stream", Origin: o}
		require.NoError(t, workers.Attend(t.Context(), a))
		return a
	}
	attend("worker-7KQ2M4XW", registry.Origin{
		Program: program, Host: "shop-6d9f7c5b8d-x2x7q" + suffix, PID: 1, Version: "v1.4.0" + suffix, Library: "v0.0.0-20261229045627-2e9039022e00",
	})
	attend("resizer", registry.Origin{})
	require.NoError(t, workers.Leave(t.Context(), attend("mailer-1", registry.Origin{Program: "mailer", Host: "mail-1", PID: 812, Version: "2.1"})))
	require.Eventually(t, func() bool {
		list, err := ops.ReadProcesses(t.Context(), db)
		return err == nil && len(list.Processes) == 4
	}, time.Minute, 50*time.Millisecond)
	return db
}
