package app_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// handleRendering gives a parent and its child to two workers. The child sleeps in a step with the given name.
func handleRendering(parents, children *occurrence.Worker, sleep string) *flow.Flow[int, int] {
	publish := flow.Define[int, int]("publish", flow.Options{})
	render := flow.Define[int, int]("render", flow.Options{})
	publish.Handle(parents, func(f *flow.Run, n int) (int, error) {
		child, err := render.StartChild(f, "render", n)
		if err != nil {
			return 0, err
		}
		return child.Wait(f, "rendered")
	})
	render.Handle(children, func(f *flow.Run, n int) (int, error) {
		if err := flow.Sleep(f, sleep, time.Hour); err != nil {
			return 0, err
		}
		return flow.Step(f, "double", func(context.Context, string) (int, error) { return 2 * n, nil })
	})
	return publish
}

func TestCheckCoversAllWorkersOfAService(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	old := app.New(db, app.Options{})
	_, err := handleRendering(old.Worker, old.NewWorker(occurrence.WorkerOptions{}), "transcode").Start(t.Context(), db, 1, nil)
	require.NoError(t, err)
	require.Len(t, test.RunFlowsFor(old.Worker, time.Minute), 2)

	next := app.New(db, app.Options{})
	children := next.NewWorker(occurrence.WorkerOptions{})
	parents := next.NewWorker(occurrence.WorkerOptions{})
	handleRendering(parents, children, "encode")
	for _, w := range []*occurrence.Worker{next.Worker, parents, children} {
		held, err := flow.Check(t.Context(), w)
		require.NoError(t, err)
		require.Len(t, held, 1)
		assert.Equal(t, "render", held[0].Flow)
	}
}

func TestFinishFlowsRunsEachWorkerThatHasFlows(t *testing.T) {
	countersigntest.CrashFlows(t, func(t testing.TB) (books any) {
		test := countersigntest.Memory(t)
		db := test.Open()
		service := app.New(db, app.Options{Logger: new(journal).logger()})
		newWorker := func() *occurrence.Worker { return service.NewWorker(occurrence.WorkerOptions{}) }
		ref, err := handleRendering(newWorker(), newWorker(), "encode").Start(t.Context(), db, 21, &occurrence.RecordOptions{ID: "video"})
		require.NoError(t, err)
		onlyJobs := newWorker()
		mail.Handle(onlyJobs, ignoreMail)
		_, err = mail.Record(t.Context(), db, "", nil)
		require.NoError(t, err)

		test.FinishFlows(service.Worker)
		result, _, err := ref.Result(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, 42, result)
		assert.Len(t, countersigntest.Work(t, onlyJobs).Done, 1)
		return result
	})
}
