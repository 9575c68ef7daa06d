package differential

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func exportWithNotes(t *testing.T, n int) string {
	source := memory.New().Store
	registerNote(t, source)
	require.NoError(t, errorOf(source.AppendEvents(t.Context(), notes("", n))))
	return exportOf(t, source)
}

func TestUnfinishedImportIsRefusedAndRepeated(t *testing.T) {
	t.Parallel()
	large := exportWithNotes(t, 600)
	small := exportWithNotes(t, 3)
	onEachDatabase(t, func(t *testing.T, db storetest.Backend) {
		ctx := t.Context()
		s := engineOf(db)
		require.ErrorIs(t, storeadmin.Import(ctx, s, strings.NewReader("no export\n")), countersign.ErrMalformed)
		require.Empty(t, brokenRules(t, s))
		require.Error(t, storeadmin.Import(ctx, crashingProcess(db, 2, engine.Options{}), strings.NewReader(large)))

		assert.Equal(t, []string{"import_unfinished"}, brokenRules(t, s))
		requireUnusable(t, storeadmin.Export(ctx, s, io.Discard))
		requireUnusable(t, errorOf(s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: eventlog.Log(tenant)})))
		requireUnusable(t, errorOf(s.DropNamespace(ctx, tenant)))
		requireUnusable(t, db.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			return errorOf(tx.(once.Tx).LockMessage(ctx, once.Key{Handler: "h", ID: "m"}))
		}))

		require.NoError(t, storeadmin.Import(ctx, anotherProcess(db, engine.Options{}), strings.NewReader(strings.TrimSpace(small))))
		assert.Equal(t, small, exportOf(t, s), "with the export's id, and nothing of the first import")
		require.ErrorContains(t, storeadmin.Import(ctx, s, strings.NewReader(large)), "not empty")
		require.NoError(t, errorOf(s.AppendEvents(ctx, notes("", 1))))
	})
}

func TestExportIsCheckedBeforeTheStoreIsClosed(t *testing.T) {
	t.Parallel()
	large := exportWithNotes(t, 600)
	rows := large[:strings.LastIndex(large, `{"records"`)]
	lines := slices.Collect(strings.Lines(large))
	middle := len(lines) / 2
	db := openEmpty(t, "memory")
	s := engineOf(db)
	before := exportOf(t, s)
	for name, export := range map[string]string{
		"with a lost line":   strings.Join(slices.Delete(lines, middle, middle+1), ""),
		"cut off":            rows,
		"of a later release": rows + `{"table":"later","row":{}}`,
	} {
		require.ErrorIs(t, storeadmin.Import(t.Context(), s, strings.NewReader(export)), countersign.ErrMalformed, name)
		assert.Equal(t, before, exportOf(t, s), name)
	}
	begun := strings.NewReader("header" + large)
	_, err := begun.Seek(int64(len("header")), io.SeekStart)
	require.NoError(t, err)
	require.NoError(t, storeadmin.Import(t.Context(), s, begun))
	assert.Equal(t, large, exportOf(t, s))
}

// A pauseReader has no bytes. It calls the function when it is read.
type pauseReader func()

func (f pauseReader) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func TestLaterImportStopsAnEarlierOne(t *testing.T) {
	t.Parallel()
	db := memory.New().Store
	first, rest, _ := strings.Cut(exportWithNotes(t, 2), "\n")
	later := exportWithNotes(t, 3)
	overtake := pauseReader(func() { require.NoError(t, storeadmin.Import(t.Context(), db, strings.NewReader(later))) })
	requireUnusable(t, storeadmin.Import(t.Context(), db, io.MultiReader(strings.NewReader(first+"\n"), overtake, strings.NewReader(rest))))
	assert.Equal(t, later, exportOf(t, db))
}

type endlessLine struct{}

func (endlessLine) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

func TestBadExportsAreCheap(t *testing.T) {
	require.ErrorAs(t, storeadmin.Import(t.Context(), memory.New().Store, endlessLine{}), new(*countersign.LimitError))
	const size = 1 << 20
	numbered := func(format string) string {
		var b strings.Builder
		for i := 0; b.Len() < size; i++ {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	for name, input := range map[string]string{
		"blank lines":  strings.Repeat("\n", size),
		"deep value":   `{"row":{"a":` + strings.Repeat("[", size),
		"many columns": `{"table":"store","row":{` + numbered(`"%x":0,`) + `"":0}}`,
		"small rows":   numbered(`{"table":"store","row":{"name":"%x","value":""}}` + "\n"),
		"two exports":  strings.Repeat(exportWithNotes(t, 1), 2),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := storeadmin.Import(t.Context(), memory.New().Store, strings.NewReader(input))
		runtime.ReadMemStats(&after)
		assert.ErrorIs(t, err, countersign.ErrMalformed, name)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(128*size), name)
	}
}
