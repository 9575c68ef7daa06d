//go:build unix

package upgrade

import (
	"bytes"
	"regexp"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An operatorView is what status, the overview and all lists show.
type operatorView struct {
	Status   []ops.Backlog
	Overview ops.Overview
	Lists    map[string][]ops.Item
}

// newJobNumber matches the number of a row of new_jobs, in an export or in a subject. An import changes it on purpose.
var newJobNumber = regexp.MustCompile(`("table":"new_jobs".*?"number":)-?\d+|(countersign\.new_jobs:)[0-9a-f]{16}`)

func withoutNewJobNumbers[Text ~string](text Text) Text {
	return Text(newJobNumber.ReplaceAllString(string(text), "$1$2"))
}

func viewOf(t *testing.T, db store.Backend) operatorView {
	status, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	overview, err := ops.ReadOverview(t.Context(), db)
	require.NoError(t, err)
	for i := range overview.Places {
		overview.Places[i].Oldest = withoutNewJobNumbers(overview.Places[i].Oldest)
	}
	view := operatorView{Status: status, Overview: overview, Lists: map[string][]ops.Item{}}
	for _, kind := range []string{"job", "effect", "partition", "delivery", "schedule", "trigger"} {
		for _, state := range incident.States(t, db, kind) {
			view.Lists[kind+" "+state] = listAll(t, db, ops.Filter{Kind: kind, State: occurrence.State(state)})
		}
	}
	return view
}

func listAll(t *testing.T, db store.Backend, f ops.Filter) (items []ops.Item) {
	for {
		page, err := ops.List(t.Context(), db, f)
		require.NoError(t, err)
		for _, item := range page.Items {
			item.Subject = withoutNewJobNumbers(item.Subject)
			items = append(items, item)
		}
		if page.Next == "" {
			return items
		}
		f.After = page.Next
	}
}

// An import of a release's export leaves the same rows as the migration of the store that was exported. So a new step of the schema
// that fills a column fails here until the import fills it, too.
func TestImportIsTheSameAsMigration(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, version := range releases(t) {
		t.Run(version, func(t *testing.T) {
			if sampledStores[version] == nil {
				tier.Thorough(t)
			}
			clock := newClock(contentOf(t, version, "sqlite").Now)
			var kinds []string // the engine fills the columns, in the same way on every backend
			if version == release.Newest.Short() || tier.IsThorough() {
				kinds = processes.Kinds
			}
			compareWithImports(t, restore(t, version, "sqlite"), fixture(t, version, exportFile), clock, kinds)
		})
	}
}

// compareWithImports migrates a store, and imports its earlier export into memory and into databases of some kinds.
func compareWithImports(t *testing.T, at processes.Place, export []byte, clock *manualClock, kinds []string) {
	var view operatorView
	var rows []byte
	use(t, at, clock, func(db processes.Database) {
		rows = exportOf(t, processes.EngineOf(db))
		view = viewOf(t, db)
	})
	compare := func(t *testing.T, db store.Backend, s engine.Store) {
		assert.Equal(t, withoutNewJobNumbers(string(rows)), withoutNewJobNumbers(string(exportOf(t, s))))
		assert.Equal(t, view, viewOf(t, db))
	}
	t.Run("memory", func(t *testing.T) {
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
		require.NoError(t, storeadmin.Import(t.Context(), db.Store, bytes.NewReader(export)))
		compare(t, db, db.Store)
	})
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			into := newPlace(t, kind)
			importInto(t, into, clock, export)
			use(t, into, clock, func(db processes.Database) { compare(t, db, processes.EngineOf(db)) })
		})
	}
}

func importInto(t *testing.T, at processes.Place, clock *manualClock, export []byte) {
	use(t, at, clock, func(db processes.Database) {
		require.NoError(t, storeadmin.Import(t.Context(), processes.EngineOf(db), bytes.NewReader(export)))
	})
}
