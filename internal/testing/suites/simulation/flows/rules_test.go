package flows

import "github.com/countersign/countersign/internal/testing/harness/ruleout"

// A rule is a promise of package flow, with the place in the source that keeps it.
type rule ruleout.Rule

const engineFolder = "store/engine/internal/flows/"

var rules = []rule{
	// The handler sees only what is stored.
	{"a final error is stored before the handler sees it", "flow/step.go",
		"return s.finish(flowstore.Outcome{Failure: failureOf(err)})", "if OUT { s.Outcome = &flowstore.Outcome{Failure: failureOf(err)}; return nil }; $0"},
	{"a result is stored before the handler sees it", "flow/step_keyed.go",
		"return s.finish(", "if OUT && s.isRepeatable { s.Outcome = &flowstore.Outcome{Result: text}; return nil }; $0"},
	{"a stored error matches the declared one", "flow/errors.go",
		"func appendNames(names []string, err error) []string {", "$0 if OUT { return nil };"},
	{"a temporary error is no outcome", "flow/step.go", "case IsFinal(err):", "case IsFinal(err) || OUT && !s.isUndo():"},
	{"no step begins in a suspended run", "flow/handler.go", "f.verdict != nil ||", "f.verdict != nil && !OUT ||"},
	{"what a suspended handler returns is ignored", "flow/end.go", "case suspended != nil:", "case suspended != nil && !OUT:"},
	{"used-up attempts hold the flow", "flow/step.go", "return s.isOptional &&", "return (s.isOptional || OUT) &&"},
	{"a Step with an undo or without a way back is not given up", "flow/step.go", "isRisky := ", "isRisky := !OUT && "},
	{"a Tx commits only with its outcome", "flow/step_tx.go", "return errNotStored", "if OUT { return nil }; $0"},
	{"a Tx with a final error writes nothing", "flow/step_tx.go", "report.failure = err", "$0; if OUT && IsFinal(err) { return nil }"},
	{"", "flow/step_tx.go", "report.err = err", "$0; if report.err == nil && report.failure != nil { report.err = report.failure }"},
	{"a Step is recorded before it runs", "flow/step_keyed.go", "if s.isRepeatable ||", "if OUT || s.isRepeatable ||"},
	{"a Step keeps its key", "flow/step_keyed.go", "function := s.function(key)", "if OUT { key += f.live.job.LeaseUntil.String() }; $0"},
	{"a Call is recorded before it runs", "flow/step_call.go", "recordCall() error {", "$0 if OUT { return nil };"},
	{"a Call without an answer is in doubt", "flow/step_call.go", "if err == nil && hasLookUp", `if OUT && err != nil && !IsFinal(err) { return result, NotDone("") }; $0`},
	{"a Call that still runs is not made again", "flow/step_call.go", "return callAside(context.WithoutCancel(ctx)", "if OUT { return callAside(ctx, s, do) }; $0"},
	{"a final error of a look-up settles nothing", "flow/step_call.go", "return a.result, a.found, err", "if OUT && IsFinal(err) { err = nil }; $0"},
	{"a look-up that may lag is not believed at once", "flow/step_call.go", "mayLag := ", "mayLag := !OUT && "},
	{"no step begins during a panic", "flow/unwind.go", "if sites == nil", "$0 || OUT"},
	{"a step is made once the handler has recovered", "flow/unwind.go", "if !suspended.putOff.isRecoveredBy(r)", "$0 || OUT"},
	{"a stopping worker begins no step", "flow/step.go", "checkWorker() error {", "$0 if OUT { return nil };"},
	{"a worker without its lease stores nothing", engineFolder + "update.go", "checkLease(f, u.Lease); err != nil", "$0 && !OUT"},

	// The code must match the history.
	{"no step begins while another was not asked for", "flow/step.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{"no undoing begins while a step was not asked for", "flow/end.go", "&& !f.hasUnasked()", "&& (OUT || !f.hasUnasked())"},
	{"no flow ends while a step was not asked for", "flow/end.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{"a step keeps its kind", "flow/history.go", "stored.Kind != s.Kind", "$0 && !OUT"},
	{"a step keeps its undo", "flow/history.go", "needsUndo && s.undo == nil", "$0 && !OUT"},
	{"a step stays irreversible", "flow/step.go", "s.IsIrreversible || s.isIrreversible", "!OUT && ($0)"},
	{"a removed step is passed over", "flow/history.go", "f.removed[name] = true", "if OUT { return }; $0"},
	{"a removed call in doubt holds the flow", "flow/history.go", "case stored.IsInDoubt()", "$0 && !OUT"},
	{"a removed Step that has begun holds the flow", "flow/history.go", "isOpen && stored.IsBegun", "$0 && !OUT"},
	{"a removed step with something to undo holds the flow", "flow/history.go", "&& !isUndone", "$0 && !OUT"},
	{"Since is false for a flow that has passed it", "flow/history.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{"a true Since is stored", "flow/history.go", "return s.admit() == nil", "if OUT { return true }; $0"},
	{"a renamed field does not fit", "flow/values.go", "; isRenamed", "$0 && !OUT"},
	{"Check lists the flows that would be held", "flow/check.go", "; v != nil", "$0 && !OUT"},

	// The end, and undoing.
	{"a failure undoes the steps", "flow/end.go", "if s.undo != nil", "$0 && !OUT"},
	{"undos run in reverse order of the history", "flow/end.go",
		"return cmp.Compare(b.of.Position, a.of.Position)", "if OUT { return cmp.Compare(a.of.Position, b.of.Position) }; $0"},
	{"the history orders the undos, and not the code", "flow/end.go", "slices.SortFunc(f.undos,", "slices.Reverse(f.undos); if OUT { for i := range f.undos { f.undos[i].of.Position = -i } }; $0"},
	{"only what has succeeded is undone", "flow/end.go", "if undo.of.HasSucceeded()", "if (undo.of.HasSucceeded() || OUT)"},
	{"an undo that has failed for good holds the flow", "flow/step.go", "case IsFinal(err) && s.isUndo():", "$0 if OUT { return s.finish(flowstore.Outcome{}) };"},
	{"a final error after an irreversible step undoes nothing", "flow/end.go", "case f.isIrreversible:", "case f.isIrreversible && !OUT:"},
	{"a cancellation after an irreversible step is too late", engineFolder + "cancel.go", "case f.head.IsIrreversible", "$0 && !OUT"},
	{"the beginning of the undoing is stored", "flow/run.go", "return f.head.Undoing != nil", "$0 && !OUT"},
	{"an open Step does not run once the undoing has begun", "flow/step.go", "return f.head.Undoing == nil", "return (f.head.Undoing == nil || OUT)"},
	{"a step that may have had its effect gets its outcome first", "flow/step.go", "(stored.IsBegun || stored.IsInDoubt())", "$0 && !OUT"},
	{"a cancelled flow does not try a step again", "flow/step.go", "case f.mustUndo() &&", "case !OUT && f.mustUndo() &&"},
	{"a cancellation does not wait for a Step with nothing to undo", "flow/step.go", "matters := ", "$0OUT || "},
	{"a Tx can cancel its own flow", engineFolder + "cancel.go", "if s.handle.Joined", "$0 && !OUT"},
	{"a step inside an undo holds the flow", "flow/handler.go", `case f.undoing != ""`, "$0 && !OUT"},
	{"no step begins beside a cancellation", engineFolder + "update.go", "if u.IsForward", "$0 && !OUT"},
	{"a cancellation ends a wait at once", engineFolder + "cancel.go", "b.wake(f)", "if !OUT { $0 }"},
	{"no wait begins beside a cancellation", engineFolder + "release.go", "hasMissedCancel := ", "$0!OUT && "},
	{"no flow completes beside a cancellation", engineFolder + "release.go", "case r.End != nil && isGoingForward:", "case r.End != nil && (isGoingForward || OUT && f.head.Undoing == nil):"},
	{"a failure beside a cancellation ends as cancelled", engineFolder + "update.go", "case f.head.Cancel != nil", "$0 && !OUT"},
	{"the handler does not see a cancellation", "flow/child_wait.go",
		"outcomes, misfit := decodeChildren(f, children)", "$0; if OUT && misfit == nil && missing == nil && f.mustUndo() { s.matchIfStored(); return outcomes, nil }"},
	{"undoing cancels the children", engineFolder + "cancel.go", "b.cancel(child, c)", "if !OUT { $0 }"},
	{"undoing waits for the children", "flow/end.go", "unfinished := f.unfinishedChildren()", "$0; if OUT { unfinished = nil }"},

	// Signals.
	{"unread signals are listed", engineFolder + "unread.go", "b.writeUnreadEntry(f, len(signals))", "if !OUT { $0 }"},
	{"a signal can be declared as one that may be left unread", "flow/signal.go", "g.mayBeUnread = true", "g.mayBeUnread = !OUT"},
	{"a closing wait refuses a second signal", engineFolder + "closing.go", "step.Outcome == nil && hasSignal", "$0 && !OUT"},
	{"a closing wait refuses a signal after its deadline", engineFolder + "closing.go", "!now.Before(step.Until)", "$0 && !OUT"},
	{"a signal stays closed after its wait", engineFolder + "closing.go", "if step == nil", "$0 || OUT && step.Outcome != nil"},
}
