package ops

import (
	"testing"

	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
)

func TestConstantsHaveTheValuesOfTheModel(t *testing.T) {
	actions := map[Action]model.Action{
		Retry: model.Retry, Skip: model.Skip, Cancel: model.Cancel, Found: model.Found, Absent: model.Absent, GiveUp: model.GiveUp,
		Pause: model.Pause, Resume: model.Resume, Close: model.Close, Erase: model.Erase, Run: model.Run,
		Undo: model.Undo, Abort: model.Abort, GiveOutcome: model.GiveOutcome, Dismiss: model.Dismiss, Signal: model.Signal, Keep: model.Keep,
		Replay: model.Replay, Withdraw: model.Withdraw,
	}
	for public, declared := range actions {
		assert.EqualValues(t, public, declared)
	}
	sources := map[LimitSource]model.LimitSource{
		FromCode: model.FromCode, FromOverride: model.FromOverride, FromConfigure: model.FromConfigure, FromDefault: model.FromDefault,
	}
	for public, declared := range sources {
		assert.EqualValues(t, public, declared)
	}
}
