package storetest

import "slices"

// Cases returns all cases, in a fixed order. The group "fixtures" has a case for each fixture file of
// package conformance.
//
// Each of them fails if the backend panics or hangs. If the backend lacks an interface that a case needs, or the harness the hooks
// for the user's rows, the case logs that and returns.
func Cases() []Case {
	return guardedCases(slices.Concat(
		randomCases, embeddedFixtures(), valueCases, resultCases(), constraintCases, schemaCases, eventCases, queueCases, relayCases, messageCases, scheduleCases, clockJumpCases, projectionCases, evidenceCases, letterCases, acknowledgmentCases, handleCases, transactionCases, concurrencyCases,
		recoverCases, onceCases, rowCases, stepCases, progressCases, callCases, flowCases, flowRequestCases, flowRaceCases, flowErasureCases, flowAttentionCases, retentionCases, operationsCases, unfinishedCases, wireCases, killCases, rowOutageCases,
	))
}

// guardedCases changes the cases so that they run under [guard], and returns them.
func guardedCases(cases []Case) []Case {
	for i, c := range cases {
		cases[i].Run = func(t T, h Harness) {
			t.Helper()
			if missing := h.missingHooks(c.Needs); len(missing) > 0 {
				t.Logf("not run; %s", describeMissing(missing))
				return
			}
			guard(t, likelyCauseOf(c), func(t T) { c.Run(t, h.within(t.(*guardedT), c.needs())) })
		}
	}
	return cases
}

// missingHooks returns the needs for the user's rows that the harness does not meet. A caller that chooses its cases by their needs
// can be older than these.
func (h Harness) missingHooks(needs []Need) []Need {
	return slices.DeleteFunc(slices.Clone(needs), func(n Need) bool {
		isMissing := n == NeedRows && !h.hasRows() || n == NeedEndings && len(h.Endings) == 0
		return !isMissing
	})
}
