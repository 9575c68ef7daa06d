package jobqueue_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

func TestChangeOfTheDefaultConcurrencyEndsNoConfiguredValue(t *testing.T) {
	const none = occurrence.Unlimited
	for name, c := range map[string]struct {
		stored      int
		defined     string
		deployments []int // the code's concurrency, one after another
		want        int
	}{
		"the former default":             {32, `{}`, []int{0}, none},
		"the former default, kept":       {32, `{}`, []int{32}, 32},
		"the former default, taken back": {32, `{}`, []int{0, 32}, 32},
		"32 leaves the code":             {32, `{"LiveLeases":32}`, []int{0}, none},
		"configured":                     {5, `{}`, []int{0, 32, 0, none}, 5},
		"configured as unlimited":        {none, `{}`, []int{32}, none},
		"configured as 32 since":         {32, `{"LiveLeases":0}`, []int{0, none, 0}, 32},
		"Unlimited leaves the code":      {5, `{"LiveLeases":1000000}`, []int{0}, 5},
		"a real change":                  {5, `{}`, []int{0, 20}, 20},
		"a real change to none":          {5, `{"LiveLeases":20}`, []int{0}, none},
		"a plain trigger gets code":      {0, "", []int{0}, none},
		"a plain trigger gets 32":        {0, "", []int{32}, 32},
	} {
		row := schema.QueueTriggerRow{Settings: occurrence.Settings{LiveLeases: c.stored}, Defined: c.defined}
		for _, code := range c.deployments {
			row = jobqueue.WithDefinition(row, countersign.DefaultScope(), occurrence.Definition{LiveLeases: code}, time.Time{})
			assert.Equal(t, row, jobqueue.WithoutFormerDefault(row), "%s: the backfill can be repeated", name)
		}
		assert.Equal(t, c.want, row.LiveLeases, name)
	}
}

func TestDamagedDefinitionKeepsItsLimit(t *testing.T) {
	row := schema.QueueTriggerRow{Settings: occurrence.Settings{LiveLeases: 32}, Defined: `{"Live`}
	assert.Equal(t, row, jobqueue.WithoutFormerDefault(row))
}
