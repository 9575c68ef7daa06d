package main

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (w *world) addDocuments(texts ...string) {
	for _, text := range texts {
		_, err := w.db.DB().Exec("INSERT INTO documents (folder, text) VALUES ('tickets', ?)", text)
		require.NoError(w.t, err)
	}
}

func (w *world) startPipeline(id string, budget int) flow.Ref[Batch] {
	batch := Batch{Folder: "tickets", Budget: budget}
	ref, err := pipeline.Start(w.t.Context(), w.db, batch, &occurrence.RecordOptions{ID: id})
	require.NoError(w.t, err)
	return ref
}

func (w *world) finishPipeline(id string, budget int) (Batch, error) {
	ref := w.startPipeline(id, budget)
	w.FinishFlows(w.Worker)
	return ref.Wait(w.t.Context(), w.db)
}

func TestCrashRepeatsAtMostOneSummary(t *testing.T) {
	skipUnlessThorough(t)
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		w := newWorld(t)
		w.addDocuments("One. More.", "", "Three. More.")
		batch, err := w.finishPipeline("first", 4)
		require.NoError(t, err)
		assert.Equal(t, Batch{Folder: "tickets", Budget: 4, Spent: 2, After: 3, Failed: 1}, batch)
		assert.LessOrEqual(t, w.provider.readBooks().summaries, 3)
		summaries := w.column("SELECT summary FROM documents WHERE summary IS NOT NULL ORDER BY id")
		assert.Equal(t, []string{"One", "Three"}, summaries)
		return summaries
	})
}

func TestPipelineKeepsItsBudgetAndAnotherDoesTheRest(t *testing.T) {
	const documents = pageSize + 20
	w := newWorld(t)
	w.addDocuments(slices.Repeat([]string{"Text."}, documents)...)
	_, err := w.finishPipeline("first", 10)
	assert.ErrorIs(t, err, errOverBudget)
	assert.Equal(t, 9, w.provider.readBooks().summaries, "the last cent doesn't cover the highest price")

	_, err = w.finishPipeline("second", 1000)
	require.NoError(t, err)
	assert.Equal(t, documents, w.provider.readBooks().summaries)
	assert.Empty(t, w.column("SELECT id FROM documents WHERE summary IS NULL"))
}

func TestWorkersShareTheModelsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		begun := w.slowDown("/summaries", 20*time.Second)
		w.addDocuments(slices.Repeat([]string{"Text."}, 20)...)
		w.startPipeline("first", 100)
		for range 2 {
			w.runInBackground(w.newProcess(app.Worker))
			time.Sleep(5 * time.Second)
		}
		assert.EqualValues(t, 8, begun.Load())
	})
}
