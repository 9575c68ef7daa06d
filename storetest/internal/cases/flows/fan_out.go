package flows

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

func (w *flowWorld) expectState(ref flow.Ref[string], want flow.State, inReason string) {
	w.Helper()
	state, reason, err := ref.Read(w.Context(), w.store)
	w.must("read the state of flow "+ref.ID(), err)
	if state != want || !strings.Contains(reason, inReason) {
		w.Fatalf("want flow %s to be %s because of %q, got %s: %s", ref.ID(), want, inReason, state, reason)
	}
}

// allParts is code whose parts fail, sleep, or have a call in doubt, as their keys say. It pauses before its last
// start.
func allParts(pause func(), keys ...string) flowCode {
	order := func(f *flow.Run, _ string) (string, error) {
		results, err := flow.All(f, "parts", partFlow, keys, func(key string) string {
			if key == keys[len(keys)-1] {
				pause()
			}
			return key
		})
		return strings.Join(results, " "), err
	}
	part := func(f *flow.Run, key string) (string, error) {
		switch key {
		case "fails":
			return "", errDeclined
		case "in doubt":
			return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("lost") }, nil)
		}
		return key, flow.Sleep(f, "queue", time.Hour)
	}
	return flowCode{order: order, part: part}
}

// The sibling sleeps, so only the failure can wake the parent.
func raceFailureWithAll(w *flowWorld) {
	code := allParts(func() {}, "fails", "sleeps")
	ref := w.start("wait first")
	w.work(flowCode{order: code.order})
	w.expectState(ref, flow.Running, "")
	w.work(code)
	w.expectEnd(ref, "", errDeclined)
	w.expectState(ref, flow.Failed, "declined")

	ref = w.start("failure first")
	parent := w.pauseWorker(w.db.Handle(), func(pause func()) flowCode {
		return flowCode{order: allParts(pause, "fails", "sleeps").order}
	})
	w.work(flowCode{part: code.part})
	w.finish(parent)
	w.work(code)
	w.expectEnd(ref, "", errDeclined)
}

func raceRetryWithReplay(w *flowWorld) {
	parent := allParts(func() {}, "encode").order
	var child flow.Ref[string]
	codeWith := func(failure error) func(pause func()) flowCode {
		return func(pause func()) flowCode {
			return flowCode{part: func(f *flow.Run, key string) (string, error) {
				child = partFlow.Ref(f.ID())
				pause()
				return flow.Step(f, "encode", func(context.Context, string) (string, error) { return key, failure })
			}}
		}
	}
	ref := w.start("order")
	w.work(flowCode{order: parent, part: codeWith(flow.Hold(errors.New("bad codec")))(func() {}).part})
	w.expectState(ref, flow.Stuck, "bad codec")

	w.db.Clock.Pass(time.Hour)
	replay := w.pauseWorker(w.db.Handle(), codeWith(nil))
	w.expectState(ref, flow.Stuck, "bad codec")
	job := occurrence.ID(countersign.DefaultScope(), partFlow.Trigger(), child.ID())
	_, err := w.store.RetryQuarantined(w.Context(), occurrence.RetryQuarantined{Scope: countersign.DefaultScope(), ID: job, Operator: "operator"})
	w.must("retry a flow that is being replayed", err)
	w.finish(replay)
	w.work(flowCode{order: parent, part: codeWith(nil)(func() {}).part})
	w.expectEnd(ref, "encode", nil)
	w.expectState(ref, flow.Completed, "")

	ref = w.start("in doubt")
	w.work(allParts(func() {}, "sleeps", "in doubt"))
	w.expectState(ref, flow.Stuck, "in doubt")
}
