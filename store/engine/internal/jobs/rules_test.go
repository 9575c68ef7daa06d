package jobs

import (
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func TestConfiguringChangesOnlyWhatIsAsked(t *testing.T) {
	settings := occurrence.Settings{AttemptLimit: 3, LiveLeases: 5}
	paused := occurrence.Act{Operator: "on-call", Reason: "outage", At: noon}
	for _, step := range []struct {
		request occurrence.ConfigureTrigger
		action  string
		want    occurrence.Settings
	}{
		{occurrence.ConfigureTrigger{AttemptLimit: 4}, "configure", occurrence.Settings{AttemptLimit: 4, LiveLeases: 5}},
		{occurrence.ConfigureTrigger{Pause: true, Operator: "on-call", Reason: "outage"}, "pause", occurrence.Settings{AttemptLimit: 4, LiveLeases: 5, Paused: paused}},
		{occurrence.ConfigureTrigger{LiveLeases: 1}, "configure", occurrence.Settings{AttemptLimit: 4, LiveLeases: 1, Paused: paused}},
		{occurrence.ConfigureTrigger{Resume: true}, "resume", occurrence.Settings{AttemptLimit: 4, LiveLeases: 1}},
	} {
		settings = configured(settings, step.request, noon)
		assert.Equal(t, step.want, settings)
		assert.Equal(t, step.action, configureAction(step.request))
	}
}
