package ops_test

import (
	"testing"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
)

func TestConstantsHaveTheValuesOfTheModel(t *testing.T) {
	actions := map[ops.Action]model.Action{
		ops.Retry: model.Retry, ops.Skip: model.Skip, ops.Cancel: model.Cancel, ops.Found: model.Found,
		ops.Absent: model.Absent, ops.GiveUp: model.GiveUp,
		ops.Pause: model.Pause, ops.Resume: model.Resume, ops.Close: model.Close, ops.Erase: model.Erase, ops.Run: model.Run,
		ops.Undo: model.Undo, ops.Abort: model.Abort, ops.GiveOutcome: model.GiveOutcome,
		ops.Dismiss: model.Dismiss, ops.Signal: model.Signal, ops.Keep: model.Keep,
		ops.Replay: model.Replay, ops.Withdraw: model.Withdraw,
	}
	for public, declared := range actions {
		assert.EqualValues(t, public, declared)
	}
	sources := map[ops.LimitSource]model.LimitSource{
		ops.FromCode: model.FromCode, ops.FromOverride: model.FromOverride,
		ops.FromConfigure: model.FromConfigure, ops.FromDefault: model.FromDefault,
	}
	for public, declared := range sources {
		assert.EqualValues(t, public, declared)
	}
}
