package isolation

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRiskGrowsWithTheLostAttempts(t *testing.T) {
	for _, c := range []struct {
		lost   int
		isLast bool
		want   Risk
	}{
		{0, false, Ordinary},
		{1, false, Ordinary},
		{2, false, Suspect},
		{100, false, Suspect},
		{0, true, Alone},
		{1, true, Alone},
		{2, true, Alone},
	} {
		assert.Equal(t, c.want, RiskOfTakeover(c.lost, c.isLast), "%+v", c)
	}
}

func TestWhichAttemptsMayBegin(t *testing.T) {
	for _, c := range []struct {
		name                     string
		state                    State
		ordinary, suspect, alone Verdict
	}{
		{"idle", State{IsDrained: true}, Run, Run, Run},
		{"beside ordinary ones", State{}, Run, Run, Drain},
		{"beside a suspect", State{HasSuspect: true}, Run, Wait, Drain},
		{"beside a suspect that has run for long", State{HasSuspect: true, IsDrained: true}, Run, Wait, Run},
		{"during a drain", State{IsDraining: true}, Wait, Wait, Drain},
		{"during a drain, beside a suspect", State{IsDraining: true, HasSuspect: true}, Wait, Wait, Drain},
		{"after a drain", State{IsDraining: true, IsDrained: true}, Wait, Wait, Run},
		{"beside one that runs alone", State{HasAlone: true, IsDrained: true}, Wait, Wait, Wait},
		{"no drain begins beside one that runs alone", State{HasAlone: true}, Wait, Wait, Wait},
	} {
		t.Run(c.name, func(t *testing.T) {
			assert.Equal(t, c.ordinary, c.state.Decide(Ordinary), "ordinary")
			assert.Equal(t, c.suspect, c.state.Decide(Suspect), "suspect")
			assert.Equal(t, c.alone, c.state.Decide(Alone), "alone")
			assert.Equal(t, c.ordinary == Wait, c.state.IsExclusive())
		})
	}
}
