package flow_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	cleanedCheckout = defineCheckout[string](flow.Options{GivesUp: true})
	cleanedPart     = flow.Define[string, string]("part", flow.Options{GivesUp: true})
)

// deployCleanUps returns a worker that books each clean-up with its input and its cause.
func (w *world) deployCleanUps(h handler) *occurrence.Worker {
	worker := w.newWorker()
	cleanedCheckout.Handle(worker, h)
	cleanedCheckout.OnGiveUp(worker, w.free)
	return worker
}

func (w *world) free(ctx context.Context, input string, job occurrence.Claimed, cause error) error {
	what := "other"
	switch {
	case errors.Is(cause, flow.ErrCancelled):
		what = "cancelled"
	case errors.Is(cause, errDeclined):
		what = "declined"
	}
	_, err := w.book("free:"+input[:min(len(input), 8)]+":"+what)(ctx, job.GlobalID)
	return err
}

func (w *world) cancel() {
	w.t.Helper()
	require.NoError(w.t, checkout.Ref("order").Cancel(w.t.Context(), w.db, ""))
}

func TestCleanUpFollowsOnlyAFailureOrACancellation(t *testing.T) {
	abort := func(w *world) {
		_, err := w.db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{ID: w.job().ID, Operator: "ann"})
		require.NoError(t, err)
	}
	erase := func(w *world) {
		_, err := w.db.EraseOccurrence(t.Context(), occurrence.EraseOccurrence{ID: w.job().ID, Operator: "ann"})
		require.NoError(t, err)
	}
	replace := func(w *world) {
		_, err := cleanedCheckout.Start(t.Context(), w.db, "good", &occurrence.RecordOptions{UniqueKey: "key", Replace: true})
		require.NoError(t, err)
	}
	cancelAsOperator := func(w *world) {
		require.NoError(t, w.db.CancelFlow(t.Context(), occurrence.CancelFlow{Flow: "checkout", FlowID: "order", Operator: "ann"}))
	}
	for name, c := range map[string]struct {
		input         string
		before, after func(w *world) // the flow's first runs
		want          []string
	}{
		"completed":           {input: "good", want: []string{"pay"}},
		"failed":              {input: "bad", want: []string{"pay", "-pay", "free:bad:declined"}},
		"cancelled at once":   {input: "long", before: (*world).cancel, want: []string{"free:long:cancelled"}},
		"cancelled later":     {input: "long", after: (*world).cancel, want: []string{"pay", "-pay", "free:long:cancelled"}},
		"by an operator":      {input: "long", before: cancelAsOperator, want: []string{"free:long:cancelled"}},
		"in its second round": {input: "rounds", after: (*world).cancel, want: []string{"pay", "pay", "-pay", "free:rounds:cancelled"}},
		"aborted":             {input: "long", after: abort, want: []string{"pay"}},
		"erased":              {input: "long", after: erase, want: []string{"pay"}},
		"replaced":            {input: "long", before: replace, want: []string{"pay"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker := w.deployCleanUps(func(f *flow.Run, input string) (string, error) {
				switch err := w.charge(f, "pay"); {
				case err != nil, input == "good":
					return "", err
				case input == "bad":
					return "", errDeclined
				case input == "rounds":
					return cleanedCheckout.Continue(f, "long")
				}
				return settled.Await(f, "wait", 0)
			})
			_, err := cleanedCheckout.Start(t.Context(), w.db, c.input, &occurrence.RecordOptions{ID: "order", UniqueKey: "key"})
			require.NoError(t, err)
			for _, act := range []func(*world){c.before, c.after} {
				if act != nil {
					act(w)
				}
				w.work(worker, day)
			}
			w.requireBooked(c.want...)
		})
	}
}

func TestChildThatHasNeverRunIsCleanedUp(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, err := cleanedPart.StartChild(f, "part", "room")
		return "", errors.Join(err, errDeclined)
	}))
	w.requireFailure(errDeclined)

	worker := w.newWorker() // the first one that knows the child's kind
	cleanedPart.OnGiveUp(worker, w.free)
	w.work(worker)
	w.requireBooked("free:room:cancelled")
}

func TestFlowThatWasStartedWithoutTheOptionIsCleanedUp(t *testing.T) {
	fail := func(*flow.Run, string) (string, error) { return "", errDeclined }
	t.Run("a worker has declared it at its start", func(t *testing.T) {
		w := newWorld(t)
		worker := w.deployCleanUps(fail)
		w.work(worker)
		w.start()
		w.cancel()
		w.work(worker)
		w.requireBooked("free:input:cancelled")
	})
	t.Run("the run that ends it declares it", func(t *testing.T) {
		w := newWorld(t)
		w.start()
		worker := w.newWorker()
		cleanedCheckout.Handle(worker, fail)
		w.work(worker)
		w.work(w.deployCleanUps(fail))
		w.requireBooked("free:input:declined")
	})
}

func TestCleanUpOutlastsItsFlow(t *testing.T) {
	w := newWorld(t)
	for _, input := range []string{"first", "second"} { // retention frees the id in between
		startWith(w, cleanedCheckout, input)
		w.cancel()
		w.Advance(3 * day)
		_, err := retention.PruneAll(t.Context(), w.db, retention.Policy{Jobs: day, JobIDs: day}, nil)
		require.NoError(t, err)
	}
	worker := w.newWorker()
	cleanedCheckout.OnGiveUp(worker, w.free)
	w.work(worker)
	w.requireBooked("free:first:cancelled", "free:second:cancelled")
}

func TestCleanUpGetsTheLargestInput(t *testing.T) {
	w := newWorld(t)
	startWith(w, cleanedCheckout, largest)
	w.cancel()
	worker := w.newWorker()
	cleanedCheckout.OnGiveUp(worker, func(ctx context.Context, input string, job occurrence.Claimed, cause error) error {
		assert.Len(t, input, len(largest))
		return w.free(ctx, input, job, cause)
	})
	w.work(worker)
	w.requireBooked("free:xxxxxxxx:cancelled")
}

func TestCleanUpOfAStrictFlowWaitsForCodeThatKnowsItsInput(t *testing.T) {
	type room struct{ Room string }
	type roomWithCot struct {
		Room string
		Cot  bool
	}
	options := flow.Options{GivesUp: true, Strict: true}
	w := newWorld(t)
	startWith(w, defineCheckout[roomWithCot](options), roomWithCot{Room: "12", Cot: true})
	w.cancel()
	older, newer := w.newWorker(), w.newWorker()
	defineCheckout[room](options).OnGiveUp(older, func(ctx context.Context, _ room, job occurrence.Claimed, cause error) error {
		return w.free(ctx, "room", job, cause)
	})
	defineCheckout[roomWithCot](options).OnGiveUp(newer, func(ctx context.Context, _ roomWithCot, job occurrence.Claimed, cause error) error {
		return w.free(ctx, "both", job, cause)
	})
	w.work(older, times(15, day)...)
	held, err := w.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: flowstore.CleanUpOf(w.job())})
	require.NoError(t, err)
	assert.Contains(t, held.LastError, `"Cot"`)
	w.work(newer, day)
	w.requireBooked("free:both:cancelled")
}

func TestCleanUpHasTheTenantOfItsFlow(t *testing.T) {
	w := newWorld(t)
	kind := defineCheckout[string](flow.Options{GivesUp: true, PerTenant: true})
	ref, err := kind.Start(w.in("acme"), w.db, "", nil)
	require.NoError(t, err)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	worker, _ := w.newWorkerOfAllTenants()
	kind.OnGiveUp(worker, func(ctx context.Context, _ string, job occurrence.Claimed, cause error) error {
		tenant, err := countersign.TenantOf(ctx)
		return errors.Join(err, w.free(ctx, tenant.Name, job, cause))
	})
	w.work(worker)
	w.requireBooked("free:acme:cancelled")
}

func TestOnGiveUpRefusesMistakes(t *testing.T) {
	w := newWorld(t)
	for want, handle := range map[string]func(worker *occurrence.Worker){
		"set GivesUp": func(worker *occurrence.Worker) { checkout.OnGiveUp(worker, w.free) },
		"is nil":      func(worker *occurrence.Worker) { cleanedCheckout.OnGiveUp(worker, nil) },
		"two handlers": func(worker *occurrence.Worker) {
			cleanedPart.OnGiveUp(worker, w.free)
			cleanedPart.OnGiveUp(worker, w.free)
		},
		"name": func(worker *occurrence.Worker) {
			flow.Define[string, string](strings.Repeat("x", 300), flow.Options{}).OnGiveUp(worker, w.free)
		},
	} {
		worker := w.newWorker()
		handle(worker)
		_, err := worker.RunDue(t.Context())
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, want)
	}
	assert.ErrorIs(t, jobstep.CheckRecordable(jobstep.CleanUpTrigger(checkout.Trigger()), "1"), countersign.ErrMalformed)
}
