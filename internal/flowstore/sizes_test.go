package flowstore_test

import (
	"testing"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/stretchr/testify/assert"
)

func TestCopiedResultsCountOneRound(t *testing.T) {
	full := flowstore.CopiedResults{Round: 2, Bytes: flowstore.MaxChildBytes}
	for name, c := range map[string]struct {
		step  flowstore.Step
		bytes int
		fits  bool
	}{
		"the same round": {flowstore.Step{Round: 2, Position: 1}, 1000, false},
		"a reference":    {flowstore.Step{Round: 2, Position: 1}, 100, true},
		"an undo":        {flowstore.Step{Round: 2}, 1000, true},
		"an ended round": {flowstore.Step{Round: 1, Position: 1}, 1000, true},
	} {
		after, fits := full.With(c.step, c.bytes)
		assert.Equal(t, c.fits, fits, name)
		assert.True(t, !fits || after == full, name)
	}
	after, fits := full.With(flowstore.Step{Round: 3, Position: 1}, 1000)
	assert.True(t, fits)
	assert.Equal(t, flowstore.CopiedResults{Round: 3, Bytes: 1000}, after)
}
