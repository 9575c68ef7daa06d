package engine_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

// Stored databases have this pause in the trigger of each flow.
func TestStoredGuardPausesNoFlow(t *testing.T) {
	row := schema.QueueTriggerRow{Trigger: jobstep.FlowTrigger("checkout")}
	row.Paused = occurrence.Act{Operator: "countersign.flow", At: time.Unix(1e9, 0)}
	assert.Zero(t, row.OwnSettings().Paused)
	row.Paused.Operator = "ann"
	assert.Equal(t, row.Paused, row.OwnSettings().Paused)
}
