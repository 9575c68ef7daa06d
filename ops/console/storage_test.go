package console_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStorageIsShown(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	n.record("order", 2, "", occurrence.RecordOptions{})
	assert.Regexp(t, `Ids of jobs 2 \d+ B no pass recorded .*Events 0 0 B kept for ever`, n.ann.get("?page=storage").text())
	assert.Contains(t, n.ann.get("").text(), "Work moves")
}

func TestOverviewRaisesProblemsOfTheStorage(t *testing.T) {
	db := incident.WithOldSnapshot(incident.NewUnpruned(t))
	ann := newClient(t, db, "ann")
	overview := ann.get("")
	for _, want := range []string{"2 problems need attention", "Pruning has stopped", "Start a process", "pid 4711", "10.0.0.7", "pg_terminate_backend(4711)"} {
		assert.Contains(t, overview.text(), want)
	}
	assert.NotContains(t, overview.html, "<psql>")
	assert.Regexp(t, `Answers 3 unknown kept for 30d Late stopped`, ann.get("?page=storage").text())

	guest := ann
	var err error
	guest.handler, err = console.New(db, console.Options{Authenticate: func(*http.Request) (console.Operator, error) { return console.Operator{Name: "guest"}, nil }})
	require.NoError(t, err)
	for _, link := range []string{"", "?page=storage"} {
		assert.Contains(t, guest.get(link).text(), "pid 4711, idle in transaction")
		assert.NotRegexp(t, `analyst|psql|10\.0\.0\.7`, guest.get(link).html)
	}
}

type noSnapshotsDriver struct{ driver.Driver }

func (noSnapshotsDriver) FindOldSnapshot(context.Context) (*inspect.OldSnapshot, error) {
	return nil, &store.UnusableError{Reason: "this server has no such view"}
}

func TestPagesOutlastAnUnreadableStorage(t *testing.T) {
	db := incident.NewUnpruned(t)
	locked := newClient(t, incident.WithLockedTable(db), "ann").get("?page=storage")
	assert.Regexp(t, `pid 4711.*The sizes could not be read`, locked.text())

	overview := newClient(t, engine.New(noSnapshotsDriver{engine.DriverOf(db.Store)}, engine.Options{}), "ann").get("")
	assert.Equal(t, http.StatusOK, overview.status)
	assert.Contains(t, overview.text(), "The storage could not be checked")
}
