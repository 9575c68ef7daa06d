package flows

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A flowStage is a place in the handler of [raceAtRandom].
type flowStage int

const (
	beforeReserving flowStage = iota
	beforeChildrenEnd
	beforeFirstSignal
	beforeSecondSignal
	beforeShipping
	beforeCompletion
	noStage
)

// A flowRival sends a request when its flow first comes to a stage, while the run goes on.
type flowRival struct {
	stage flowStage
	begin func() // can be called again
	err   error
}

// newRival returns a rival with a random stage, up to latest, and a random way to the database.
func (w *flowWorld) newRival(random *rand.Rand, latest flowStage, request flowRequest) *flowRival {
	r := &flowRival{stage: flowStage(random.IntN(int(latest) + 1))}
	hd := w.db.Pool()(random.IntN(2))
	send := func() { r.err = w.sendUntilDone(hd, request) }
	if random.IntN(2) == 0 {
		send = func() {
			r.err = w.atomically(hd, func(ctx context.Context, tx store.Backend) error { return request(ctx, tx) })
		}
	}
	r.begin = sync.OnceFunc(func() {
		w.background.Go(func() {
			defer suite.FailOnPanic(w)
			send()
		})
	})
	return r
}

// flowRivals are those of one flow.
type flowRivals struct{ first, second, cancel *flowRival }

func (all flowRivals) reach(stage flowStage) {
	for _, r := range []*flowRival{all.first, all.second, all.cancel} {
		if r.stage == stage {
			r.begin()
		}
	}
}

// raceAtRandom runs flows on several workers, while signals and cancellations come at random places.
func raceAtRandom(w *flowWorld) {
	random := suite.NewRand(suite.NewSeed(w), 0)
	rivals := map[string]flowRivals{}
	for n := range w.db.Harness.LimitRounds(24) {
		ref := w.start(fmt.Sprint("order ", n))
		rivals[ref.ID()] = flowRivals{
			first:  w.newRival(random, beforeFirstSignal, signalling(ref, "a")),
			second: w.newRival(random, beforeSecondSignal, signalling(ref, "b")),
			cancel: w.newRival(random, noStage, cancelling(ref)),
		}
	}
	w.workUntilIdle(func(hd *session.Handle) flowCode {
		code := echoPart(func() {})
		code.order = func(f *flow.Run, id string) (string, error) { return runAmongRivals(f, hd, rivals[id]) }
		return code
	})

	for id, r := range rivals {
		ref := OrderFlow.Ref(id)
		isCancelled := r.cancel.stage != noStage && !model.Is[*flow.TooLateError](r.cancel.err)
		for _, err := range []error{r.first.err, r.second.err} {
			if !isCancelled || !model.Is[*flow.TooLateError](err) {
				w.must("send a signal to flow "+id, err)
			}
		}
		if !isCancelled {
			w.expectEnd(ref, "x y a b", nil)
			w.expectRows(ref, "stock", "parcel")
			continue
		}
		w.must("cancel flow "+id, r.cancel.err)
		w.expectEnd(ref, "", flow.ErrCancelled)
		if len(w.rows(ref)) > 0 {
			w.expectRows(ref, "stock", "-stock")
		}
	}
}

func runAmongRivals(f *flow.Run, hd *session.Handle, rivals flowRivals) (string, error) {
	rivals.reach(beforeReserving)
	if err := reserve(f, hd); err != nil {
		return "", err
	}
	parts, err := gather(f, []string{"x", "y"}, func() { rivals.reach(beforeChildrenEnd) })
	if err != nil {
		return "", err
	}
	var signals []string
	for _, stage := range []flowStage{beforeFirstSignal, beforeSecondSignal} {
		rivals.reach(stage)
		value, err := PaidSignal.Await(f, fmt.Sprint("signal ", len(signals)), 0)
		if err != nil {
			return "", err
		}
		signals = append(signals, value)
	}
	slices.Sort(signals) // their senders race too
	rivals.reach(beforeShipping)
	if _, err := ship(f, hd, func() {}); err != nil {
		return "", err
	}
	rivals.reach(beforeCompletion)
	return fmt.Sprint(parts, " ", signals[0], " ", signals[1]), nil
}

// workUntilIdle runs four workers on two handles, until no flow is due and no request is under way.
func (w *flowWorld) workUntilIdle(codeOn func(hd *session.Handle) flowCode) {
	w.Helper()
	handles := w.db.Pool()
	for {
		var workers sync.WaitGroup
		var runs atomic.Int64
		errs := make([]error, 4)
		for n := range errs {
			workers.Go(func() {
				defer suite.FailOnPanic(w)
				ran, err := w.runDue(handles(n), countersign.DefaultScope(), codeOn(handles(n)))
				runs.Add(int64(ran))
				errs[n] = err
			})
		}
		workers.Wait()
		w.background.Wait()
		w.must("run the due flows", errors.Join(errs...))
		if runs.Load() == 0 {
			return
		}
	}
}
