package engine_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A disturbedExport calls disturb whenever an export writes to it.
type disturbedExport struct {
	text    strings.Builder
	disturb func()
}

func (e *disturbedExport) Write(b []byte) (int, error) {
	e.disturb()
	return e.text.Write(b)
}

// recordLargeJob records a job that exceeds the buffer of an export.
func recordLargeJob(t *testing.T, db *memory.Store, kind string) {
	job := occurrence.Define[string](kind, occurrence.JobOptions{})
	_, err := job.Record(t.Context(), db, strings.Repeat("x", 10_000), nil)
	require.NoError(t, err)
}

func TestExportBesideAWriterIsTorn(t *testing.T) {
	db := memory.New()
	recordLargeJob(t, db, "mail")
	// The job kinds are exported before the jobs, so the export gets this job without its kind.
	export := disturbedExport{disturb: sync.OnceFunc(func() { recordLargeJob(t, db, "ship") })}
	require.ErrorIs(t, storeadmin.Export(t.Context(), db.Store, &export), countersign.ErrConflict)

	target := memory.New()
	lines := strings.Split(strings.TrimSpace(export.text.String()), "\n")
	mark := len(lines) - 2
	err := storeadmin.Import(t.Context(), target.Store, strings.NewReader(export.text.String()))
	require.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, fmt.Sprintf("line %d marks the export as torn", mark+1))
	assert.ErrorContains(t, err, "delete that line, import the file, and run verify")

	unmarked := strings.Join(slices.Delete(lines, mark, mark+1), "\n")
	assert.NoError(t, storeadmin.Import(t.Context(), target.Store, strings.NewReader(unmarked)))
}

func TestLeaseOfAnIdleObserverTearsNoExport(t *testing.T) {
	db := memory.New()
	recordLargeJob(t, db, "mail")
	log := eventlog.Sequence{Namespace: countersign.Namespace{EventStore: "default", Name: "default"}, Name: "log"}
	claim := func() {
		_, err := db.ClaimObserver(t.Context(), eventlog.ClaimObserver{
			Key: eventlog.ObserverKey{Sequence: log, Name: "mailer"}, Holder: "pod", Lease: time.Minute,
		})
		require.NoError(t, err)
	}
	claim()
	assert.NoError(t, storeadmin.Export(t.Context(), db.Store, &disturbedExport{disturb: claim}))
}
