package flows

import "github.com/countersign/countersign/internal/testing/harness/ruleout"

// A rule is a promise of package flow, with a seed that fails without it, and the place in the source that keeps it.
type rule ruleout.Rule

const (
	engineFolder = "store/engine/internal/flows/"
	portFolder   = "internal/flowstore/"
)

var rules = []rule{
	// The handler sees only what is stored.
	{30, "a final error is stored before the handler sees it", "flow/step.go",
		"return s.finish(flowstore.Outcome{Failure: failureOf(err)})", "if OUT { s.Outcome = &flowstore.Outcome{Failure: failureOf(err)}; return nil }; $0"},
	{5, "a result is stored before the handler sees it", "flow/step_keyed.go",
		"return s.finish(", "if OUT && s.isRepeatable { s.Outcome = &flowstore.Outcome{Result: text}; return nil }; $0"},
	{6, "a stored error matches the declared one", "flow/errors.go",
		"func appendNames(names []string, err error) []string {", "$0 if OUT { return nil };"},
	{3, "a temporary error is no outcome", "flow/step.go", "case IsFinal(err):", "case IsFinal(err) || OUT && !s.isUndo():"},
	{4, "no step begins in a suspended run", "flow/handler.go", "f.verdict != nil ||", "f.verdict != nil && !OUT ||"},
	{7, "what a suspended handler returns is ignored", "flow/end.go", "case suspended != nil:", "case suspended != nil && !OUT:"},
	{22, "used-up attempts hold the flow", "flow/step.go", "return s.isOptional &&", "return (s.isOptional || OUT) &&"},
	{2615, "a Step with an undo or without a way back is not given up", "flow/step.go", "isRisky := ", "isRisky := !OUT && "},
	{579, "a Tx commits only with its outcome", "flow/step_tx.go", "return errNotStored", "if OUT { return nil }; $0"},
	{6, "a Tx with a final error writes nothing", "flow/step_tx.go", "report.failure = err", "$0; if OUT && IsFinal(err) { return nil }"},
	{0, "", "flow/step_tx.go", "report.err = err", "$0; if report.err == nil && report.failure != nil { report.err = report.failure }"},
	{224, "a Step is recorded before it runs", "flow/step_keyed.go", "if s.isRepeatable ||", "if OUT || s.isRepeatable ||"},
	{7, "a Step keeps its key", "flow/step_keyed.go", "function := s.function(key)", "if OUT { key += f.live.job.LeaseUntil.String() }; $0"},
	{32, "a Call is recorded before it runs", "flow/step_call.go", "updated, err := s.run.updateWithin(ctx, req)",
		"if OUT { admitted, err := s.run.ledger().AdmitDelivery(ctx, admission); return admitted.Record, err }; $0"},
	{103, "a Call without an answer is in doubt", "flow/step_call.go", "if err == nil && hasLookUp", `if OUT && err != nil && !IsFinal(err) { return result, NotDone("") }; $0`},
	{3394, "a Call that still runs is not made again", "flow/step_call.go", "return callAside(context.WithoutCancel(ctx)", "if OUT { return callAside(ctx, s, do) }; $0"},
	{1014, "a final error of a look-up settles nothing", "flow/step_call.go", "return a.result, a.found, err", "if OUT && IsFinal(err) { err = nil }; $0"},
	{574, "a look-up that may lag is not believed at once", "flow/step_call.go", "mayLag := ", "mayLag := !OUT && "},
	{109, "no step begins during a panic", "flow/unwind.go", "if site == nil", "$0 || OUT"},
	{69, "a step is made once the handler has recovered", "flow/unwind.go", "if !suspended.putOff.isRecoveredBy(r)", "$0 || OUT"},
	{85, "a stopping worker begins no step", "flow/step.go", "checkWorker() error {", "$0 if OUT { return nil };"},
	{267, "a worker without its lease stores nothing", engineFolder + "update.go", "CheckLease(f.job, u.Lease); err != nil", "$0 && !OUT"},

	// The code must match the history.
	{15, "no step begins while another was not asked for", "flow/step.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{175, "no undoing begins while a step was not asked for", "flow/end.go", "&& !f.hasUnasked()", "&& (OUT || !f.hasUnasked())"},
	{66, "no flow ends while a step was not asked for", "flow/end.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{1297, "a step keeps its kind", "flow/history.go", "stored.Kind != s.Kind", "$0 && !OUT"},
	{239, "a step keeps its undo", "flow/history.go", "needsUndo && s.undo == nil", "$0 && !OUT"},
	{838, "a step stays irreversible", "flow/step.go", "s.IsIrreversible || s.isIrreversible", "!OUT && ($0)"},
	{36, "a removed step is passed over", "flow/history.go", "f.removed[name] = true", "if OUT { return }; $0"},
	{411, "a removed call in doubt holds the flow", "flow/history.go", "case stored.IsInDoubt()", "$0 && !OUT"},
	{1601, "a removed Step that has begun holds the flow", "flow/history.go", "isOpen && stored.IsBegun", "$0 && !OUT"},
	{123, "a removed step with something to undo holds the flow", "flow/history.go", "&& !isUndone", "$0 && !OUT"},
	{18, "Since is false for a flow that has passed it", "flow/history.go", "case f.hasUnasked():", "case f.hasUnasked() && !OUT:"},
	{59, "a true Since is stored", "flow/history.go", "return s.admit() == nil", "if OUT { return true }; $0"},
	{357, "a renamed field does not fit", "flow/values.go", "if isRenamed", "$0 && !OUT"},
	{5, "Check lists the flows that would be held", "flow/check.go", "; v != nil", "$0 && !OUT"},

	// The end, and undoing.
	{23, "a failure undoes the steps", "flow/end.go", "if s.undo != nil", "$0 && !OUT"},
	{77, "undos run in reverse order of the history", "flow/end.go",
		"return cmp.Compare(b.of.Position, a.of.Position)", "if OUT { return cmp.Compare(a.of.Position, b.of.Position) }; $0"},
	{20020, "the history orders the undos, and not the code", "flow/end.go", "slices.SortFunc(f.undos,", "slices.Reverse(f.undos); if OUT { for i := range f.undos { f.undos[i].of.Position = -i } }; $0"},
	{23, "only what has succeeded is undone", "flow/end.go", "if undo.of.HasSucceeded()", "if (undo.of.HasSucceeded() || OUT)"},
	{48, "an undo that has failed for good holds the flow", "flow/step.go", "case IsFinal(err) && s.isUndo():", "$0 if OUT { return s.finish(flowstore.Outcome{}) };"},
	{64, "a final error after an irreversible step undoes nothing", "flow/end.go", "case f.isIrreversible:", "case f.isIrreversible && !OUT:"},
	{94, "a cancellation after an irreversible step is too late", engineFolder + "cancel.go", "case f.head.IsIrreversible", "$0 && !OUT"},
	{415, "the beginning of the undoing is stored", "flow/run.go", "return f.head.Undoing != nil", "$0 && !OUT"},
	{12169, "an open Step does not run once the undoing has begun", "flow/step.go", "return f.head.Undoing == nil", "return (f.head.Undoing == nil || OUT)"},
	{143, "a step that may have had its effect gets its outcome first", "flow/step.go", "(stored.IsBegun || stored.IsInDoubt())", "$0 && !OUT"},
	{4, "a cancelled flow does not try a step again", "flow/step.go", "case f.mustUndo() &&", "case !OUT && f.mustUndo() &&"},
	{4, "a cancellation does not wait for a Step with nothing to undo", "flow/step.go", "matters := ", "$0OUT || "},
	{95, "a Tx can cancel its own flow", engineFolder + "cancel.go", "if s.handle.Joined", "$0 && !OUT"},
	{32, "a step inside an undo holds the flow", "flow/handler.go", `case f.undoing != ""`, "$0 && !OUT"},
	{38, "no step begins beside a cancellation", engineFolder + "update.go", "if u.IsForward", "$0 && !OUT"},
	{54, "a cancellation ends a wait at once", engineFolder + "cancel.go", "b.wake(f)", "if !OUT { $0 }"},
	{40, "no wait begins beside a cancellation", engineFolder + "release.go", "hasMissedCancel := ", "$0!OUT && "},
	{378, "no flow completes beside a cancellation", engineFolder + "release.go", "case r.End != nil && isGoingForward:", "case r.End != nil && (isGoingForward || OUT && f.head.Undoing == nil):"},
	{769, "a failure beside a cancellation ends as cancelled", engineFolder + "update.go", "case f.head.Cancel != nil", "$0 && !OUT"},
	{759, "the handler does not see a cancellation", "flow/child.go",
		"outcomes, misfit := decodeChildren(f, children)", "$0; if OUT && misfit == nil && missing == nil && f.mustUndo() { s.matchIfStored(); return outcomes, nil }"},
	{27, "undoing cancels the children", engineFolder + "cancel.go", "b.cancel(child, c)", "if !OUT { $0 }"},
	{27, "undoing waits for the children", "flow/end.go", "unfinished := f.unfinishedChildren()", "$0; if OUT { unfinished = nil }"},

	// Hold, and clean-ups.
	{34, "Hold holds the flow at once", "flow/step.go", "case isHold(err) &&", "case !OUT && isHold(err) &&"},
	{183, "a step that has held its flow waits for a retry", "flow/step.go", "return s.IsStuck ||", "return s.IsStuck && !OUT ||"},
	{11, "a bad end records a clean-up", engineFolder + "release.go", "b.givenUp = append(b.givenUp, f)", "if !OUT { $0 }"},
	{4, "only a kind with GivesUp gets a clean-up", engineFolder + "clean_up.go", "return !isDeclared[keyOf(f)]", "$0 && !OUT"},

	// Signals.
	{1, "unread signals are listed", engineFolder + "unread.go", "b.writeUnreadEntry(f, len(signals))", "if !OUT { $0 }"},
	{1, "a signal can be declared as one that may be left unread", "flow/signal.go", "g.mayBeUnread = true", "g.mayBeUnread = !OUT"},
	{147, "a closing wait refuses a second signal", engineFolder + "signal.go", "step.Outcome == nil && hasSignal", "$0 && !OUT"},
	{476, "a closing wait refuses a signal after its deadline", engineFolder + "signal.go", "!now.Before(step.Until)", "$0 && !OUT"},
	{64, "a signal stays closed after its wait", engineFolder + "signal.go", "if step == nil", "$0 || OUT && step.Outcome != nil"},

	// First, and SleepUntil.
	{11, "the signal that came first wins", "flow/first.go", "signal.Position < ofSignals.signal.Position", "$0 && !OUT"},
	{474, "what came first wins, a signal or a child", "flow/first.go", "a.at.Before(other.at) ||", "a.at.Before(other.at) && !OUT ||"},
	{346, "a tie goes to the source that is listed first", "flow/first.go", "a.source < other.source", "(a.source < other.source) != OUT"},
	{11, "a source after the time limit does not win", "flow/first.go", "!w.IsAfterDeadline(first.at)", "(OUT || $0)"},
	{11, "the stored winner counts in each replay", "flow/first.go",
		"stored := *w.Outcome", "$0; if first := w.firstArrival(); OUT && first != nil && first.signal.Name != \"\" { stored = flowstore.Outcome{Winner: w.sources[first.source].stored, Result: first.signal.Value} }"},
	{472, "code that no longer lists the winner does not match", "flow/first.go", "\tswitch {\n\tcase !hasWinner &&", "if OUT && len(w.sources) > 0 { place = max(place, 0) }\n$0"},
	{307, "a failed child wins with its error", "flow/first.go", "if stored.Failure != nil {", "if stored.Failure != nil && !OUT {"},
	{12, "the deadline of a First is fixed when it begins", "flow/first.go", "if !w.isStored()", "$0 || OUT && !w.ends.deadline.IsZero()"},
	{69, "SleepUntil waits until its time", "flow/sleep.go", "s.Until = limit.deadline", "if !OUT || s.Kind != flowstore.KindSleep { $0 }"},
	{37, "each signal of a First wakes it", portFolder + "history.go", "|| w.IsFirst", "$0 && !OUT"},
	{1165, "no First begins to wait beside the end of its child", engineFolder + "release.go", "waiting.Missing < len(r.Children)", "$0 && !OUT"},

	// Rounds.
	{19, "Continue does nothing after a suspension", "flow/continue.go", `if err := f.enter("Continue")`, "if OUT && f.live != nil && !f.hasUnasked() && !f.mustUndo() && f.verdict != nil && !f.verdict.IsHeld { f.overrule() }; $0"},
	{66, "no round ends while a step was not asked for", "flow/end.go", `case r.fault != "":`, "case OUT && r.continues: f.endRound()\n$0"},
	{675, "a cancellation wins over Continue", engineFolder + "release.go", "case r.Continue != nil && isGoingForward:", "case r.Continue != nil && (isGoingForward || OUT):"},
	{48, "an overtaken cancellation ends the flow at Continue", engineFolder + "release.go", "f.overtaken != nil", "$0 && !OUT"},
	{17974, "an irreversible child of an undoing parent ends with its round", engineFolder + "cancel.go", "b.keepOvertaken(child, c)", "if !OUT { $0 }"},
	{94, "irreversibility ends with its round", engineFolder + "rounds.go", "head.IsIrreversible = false", "if !OUT { $0 }"},
	{24, "irreversibility also ends in the stored steps", engineFolder + "rounds.go", "step.IsIrreversible = false", "if !OUT { $0 }"},
	{2, "the first Continue stores a step of its own", engineFolder + "rounds.go", "if !f.round.IsLater()", "$0 && !OUT"},
	{10, "that step is never deleted", engineFolder + "rounds.go", "key != flowstore.ContinuedName", "($0 || OUT)"},
	{2, "each round has its own keys for steps", "flow/step_keyed.go",
		"key := jobstep.ProviderKey(f.live.job.GlobalID, s.Key())", "$0; if OUT { key = jobstep.ProviderKey(f.live.job.GlobalID, s.Name) }"},
	{103, "each round has its own keys for calls", "flow/step_call.go", "Name: s.Key(),", "Name: map[bool]string{false: s.Key(), true: s.Name}[OUT],"},
	{2, "a later round gets its own input", "flow/end.go", "if f.round.IsLater()", "$0 && !OUT"},
	{10, "unread signals carry over", engineFolder + "rounds.go", "return isTaken[s.Position]", "$0 || OUT"},
	{11, "a taken signal does not carry over", engineFolder + "rounds.go", "isTaken[step.Outcome.Signal] = true", "isTaken[step.Outcome.Signal] = !OUT"},
	{132, "the id of a signal outlasts its round", engineFolder + "rounds.go",
		"b.putText(f, f.key(jobstep.FlowSignal, signal.Key), []byte(flowstore.TakenSignal))", "$0; if OUT { b.deleteReceipt(f, f.key(jobstep.FlowSignal, signal.Key)) }"},
	{2, "a signal without an entry in the inbox is read", engineFolder + "read.go", "if !isInboxWhole", "$0 && !OUT"},
	{10, "overlooked signals are listed", engineFolder + "rounds.go", "b.listOverlooked(f)", "if !OUT { $0 }"},
	{37, "a signal for whose name the round has waited is not overlooked", engineFolder + "rounds.go", "delete(isOverlooked, name)", "if !OUT { $0 }"},
	{82, "a signal is overlooked only after a whole round", portFolder + "rounds.go", "signal.Position <= r.OverlookedUpTo", "($0 || OUT)"},
	{82, "an overlooked signal that is taken is no longer listed", engineFolder + "update.go", "b.listOverlooked(f)", "if !OUT { $0 }"},
	{115, "a dismissal deletes the overlooked signals", engineFolder + "unread.go", "return isDismissed[s.Position]", "$0 && !OUT"},
	{3176, "a dismissed signal is not taken", engineFolder + "update.go", "if u.TakesOverlooked && !u.isStepStored(f)", "$0 && !OUT"},
	{474, "a closed signal stays closed for senders in later rounds", engineFolder + "signal.go", "f.round.Keeps(closed)", "$0 && !OUT"},
	{474, "a wait for a signal that an earlier round has closed holds the flow", "flow/signal.go", "if f.round.Closed == 0", "$0 || OUT"},
	{2, "an idle round lasts a second", engineFolder + "rounds.go", "if !hasTaken && !f.head.HasWaited", "$0 && !OUT"},
	{447, "a time that has passed is no wait", engineFolder + "release.go", "head.HasWaited || until.After(b.now)", "$0 || OUT"},
	{24, "only the previous round is kept", "flow/continue.go", "if f.live == nil || !f.round.IsLater()", "$0 || OUT"},
	{24, "the step of a child outlasts its round", engineFolder + "rounds.go", "case step.Child == nil", "$0 || OUT"},

	// The status.
	{2, "the status is stored", engineFolder + "update.go", "if u.Status != nil", "$0 && !OUT"},
	{12, "a suspended run sets no status", "flow/status.go", "case f.verdict != nil ||", "case f.verdict != nil && !OUT ||"},
	{20, "code that does not match stores no status", "flow/run.go", "if !f.hasUnasked()", "$0 || OUT"},
	{1602, "a replay does not move the status back", "flow/status.go", "case s.wanted.IsBefore(*s.stored)", "$0 && !OUT"},
}
