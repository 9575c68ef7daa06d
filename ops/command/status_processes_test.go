package command_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStatusListsProcesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		start := func(name, version string) *memory.Store {
			db := memory.Open(s.databases[shopDSN])
			require.NoError(t, ops.NameProcess(db, name, version))
			w := occurrence.NewWorker(db, countersign.Scope{EventStore: "default"}, occurrence.WorkerOptions{})
			w.Handle("mail", func(context.Context, occurrence.Claimed) error { return nil })
			running.Go(func() { _ = w.Run(t.Context()) })
			time.Sleep(time.Second)
			return db
		}
		require.NoError(t, start("killed", "v0").Close())
		time.Sleep(5 * time.Minute)
		start("shop", "v1")
		db := start("shop", "v2")
		out := s.run(0, "status")
		assert.True(t, strings.HasPrefix(out, "nothing waits\n"), out)
		assert.Regexp(t, `shop +\S+, pid \d+ +v2 +\S+ +\S+ ago +jobs of all tenants: mail\n`, out)
		assert.Regexp(t, `killed .* not for 5m`, out)
		assert.Regexp(t, `several versions of shop are running: v1 on \S+; v2 on `, out)
		assert.NotContains(t, out, "no listed process")

		for range 2 {
			_, err := occurrence.Define[int]("export", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
			require.NoError(t, err)
		}
		_, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "older", Triggers: []string{"export"}})
		require.NoError(t, err)
		out = s.run(0, "status")
		assert.Regexp(t, `no listed process handles these \(calls of RunDue .*\n  job trigger/default/default/export\n`, out)
		assert.Contains(t, out, "1 worker that is not listed: older (calls of RunDue")
		out = s.run(0, "status -json")
		for _, want := range []string{`"no_listed_process":true`, `{"kind":"process","name":"shop",`, `"silent":true`, `{"kind":"unlisted_worker","name":"older",`} {
			assert.Contains(t, out, want)
		}
		for line := range strings.Lines(out) {
			assert.Regexp(t, `"waiting":\d+,.*"running":\d+,"stuck":\d+`, line, "scripts add these up")
		}

		for i := range 20 {
			start(fmt.Sprint("api-", i), "v1")
		}
		out = s.run(0, "status")
		assert.Contains(t, out, "22 are running and 1 silent")
		assert.Contains(t, out, "several versions of shop", "also if they have no room in the table")
	})
}

func TestStatusComparesVersionsOfRemoteWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		workers, _ := port.WorkersOf(memory.Open(s.databases[shopDSN]))
		attend := func(worker string, o registry.Origin) registry.Attendance {
			a := registry.Attendance{Worker: worker, ID: "stream of " + o.Host, Origin: o}
			require.NoError(t, workers.Attend(t.Context(), a))
			return a
		}
		current := registry.Origin{Program: "mailer", Host: "new", PID: 7, Version: "v2", Library: "v0.2.0"}
		attend("a", current)
		attend("b", current)
		attend("mute", registry.Origin{})
		attend("python", registry.Origin{Program: "resizer", Host: "py", Version: "1.0"})
		out := s.run(0, "status")
		assert.Regexp(t, `mailer \(remote worker: a\) +new, pid 7 +v2 +v0.2.0 `, out)
		assert.Regexp(t, `mute \(remote worker\) +unknown +unknown +unknown `, out)
		assert.Regexp(t, `resizer \(remote worker: python\) +py +1.0 +unknown `, out)
		assert.NotContains(t, out, "several versions")

		old := attend("a", registry.Origin{Program: "mailer", Host: "old", PID: 8, Version: "v1", Library: "v0.1.0"})
		out = s.run(0, "status")
		assert.Regexp(t, `worker: a\) +old, .*\n.*worker: a\) +new, .*\n.*worker: b\) +new, `, out)
		assert.Contains(t, out, "several versions of mailer are running: v1 on old; v2 on new\n")
		assert.Contains(t, out, "several versions of the library are running: v0.1.0 on old; v0.2.0 on new\n")
		assert.Contains(t, s.run(0, "status -json"), `"name":"a","program":"mailer","host":"old","pid":8,"version":"v1","library":"v0.1.0","remote":true`)

		_, err := workers.ExpireAbsent(t.Context(), old)
		require.NoError(t, err)
		assert.NotContains(t, s.run(0, "status"), "several versions")
	})
}
