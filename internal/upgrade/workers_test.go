//go:build unix

package upgrade

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/facade"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// keepRemoteWorkers lets the release's tools work while a remote worker runs a job.
func (b besideRelease) keepRemoteWorkers() {
	t := b.t
	scope := countersign.Namespace{EventStore: "remote", Name: "eu"}.Scope()
	_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), b.db, 1, &occurrence.RecordOptions{Scope: scope})
	require.NoError(t, err)
	a := facade.Attendance{Scope: scope, Worker: "python", ID: "first stream", SentAt: time.Now()}
	workers, _ := facade.WorkersOf(b.db)
	require.NoError(t, workers.Attend(t.Context(), a))
	_, err = b.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: a.Worker})
	require.NoError(t, err)

	b.do("prune", "-jobs", "1s", "-answers", "1s", "-inbox", "1s", "-effects", "1s")
	b.verify()
	export := b.do("export")
	rows := slices.DeleteFunc(strings.Split(export, "\n"), func(row string) bool { return !strings.Contains(row, a.ID) })
	assert.Len(t, rows, 1)

	file := filepath.Join(t.TempDir(), "export.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(export), 0o600))
	copied := b
	copied.at = newPlace(t, "sqlite")
	copied.do("import", file)
	use(t, copied.at, b.clock, func(db processes.Database) {
		workers, _ := facade.WorkersOf(db)
		leases, err := workers.ExpireAbsent(t.Context(), a)
		require.NoError(t, err)
		assert.Equal(t, 1, leases)
	})
}
