package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMain is also the main function of the workers that the example starts.
func TestMain(m *testing.M) {
	if isWorkerProcess() {
		main()
		return
	}
	m.Run()
}

func TestNoFinishedCallIsPaidForTwice(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, runDemo(t.Context(), &out))
	assert.Equal(t, `turn 2, 5 cents spent: the agent proposes roll-back, and a person approves
turn 4, 45 cents spent: the worker is killed while the model answers: "Release "
turn 4, 54 cents spent: another worker has finished: "Release 41 broke the checkout. See the report."
a pipeline has summarised 20 tickets for 20 cents

the provider's bill:
  turn 1: 1 x  2 cents
  turn 2: 1 x  3 cents
  turn 3: 1 x 40 cents
  turn 4: 2 x  9 cents
  summaries: 20 x 1 cent
  total: 83 cents
tools that have run: [read-log read-metrics roll-back save-report]

A finished call is paid for once. The call that was under way at the kill is paid for again, because its answer was lost.
`, out.String())
}
