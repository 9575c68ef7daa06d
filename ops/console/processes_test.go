package console_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestProcessesSayWhoHandlesLateWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNight(t, occurrence.JobOptions{})
		n.record("order", 1, "", occurrence.RecordOptions{})
		n.Advance(time.Hour)
		assert.Contains(t, n.ann.get("?page=processes").text(), "No process is listed")
		overview := n.ann.get("").text()
		assert.Contains(t, overview, "No listed process handles it. "+missingWorkerAdvice)
		assert.Regexp(t, `no listed process handles it\s*\(calls of RunDue are not listed\)`, overview)
		assert.Contains(t, overview, "Calls of RunDue or CatchUp are not listed")
		assert.Contains(t, n.ann.get("?page=processes").text(), "Calls of RunDue or CatchUp are not listed")

		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		start := func(version string) {
			db := n.Open()
			require.NoError(t, ops.NameProcess(db, "my_<shop>", version))
			w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
			n.mail.Handle(w, func(context.Context, string, occurrence.Claimed) error { return nil })
			running.Go(func() { _ = w.Run(t.Context()) })
			time.Sleep(time.Second)
		}
		start("v1")
		n.record("next", 1, "", occurrence.RecordOptions{Delay: time.Hour})
		overview = n.ann.get("").text()
		assert.NotContains(t, overview, "o listed process handles")
		start("v2")
		page := n.ann.get("?page=processes").text()
		assert.Contains(t, page, "Several versions of my_<shop> are running: v1 on ")
		assert.Contains(t, page, "jobs: mail")
		assert.NotContains(t, page, "Silent")
		workers, _ := port.WorkersOf(n.Open())
		origin := registry.Origin{Program: "my_<shop>", Host: "<far>", PID: 7, Version: "v0"}
		require.NoError(t, workers.Attend(t.Context(), registry.Attendance{Worker: "w-1", ID: "stream", Origin: origin}))
		page = n.ann.get("?page=processes").text()
		assert.Contains(t, page, "Several versions of my_<shop> are running: v0 on <far>; v1 on ")
		assert.Regexp(t, `remote worker: w-1\s*<far>\s*pid 7\s*v0`, page)
		n.Advance(5 * time.Minute)
		assert.Contains(t, n.ann.get("?page=processes").text(), "Silent")
	})
}
