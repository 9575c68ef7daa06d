package actionrule_test

import (
	"slices"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/ops/internal/actionrule"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
)

func TestRetryTakesTheRecordsOfEachKeyInOrder(t *testing.T) {
	job := func(id, key string, number uint64) model.Item {
		return model.Item{Subject: countersign.NewSubject(countersign.JobSubject, id), OrderKey: key, Position: number}
	}
	message := func(id string, commit uint64) model.Item {
		return record.EffectItem("ann", relay.EffectStatus{Effect: durable.Effect{ID: id, AcceptedAt: commit}})
	}
	// A subject has the slash as %2F, which would come before the hyphen.
	listed := []model.Item{
		job("a", "ann", 9), message("a", 2), job("b", "", 8), message("x/1", 1), job("c", "", 7), job("d", "ann", 6), message("x-1", 1),
	}
	items := slices.Clone(listed)
	actionrule.RestoreOrder(model.Cancel, items)
	assert.Equal(t, listed, items)
	actionrule.RestoreOrder(model.Retry, items)
	assert.Equal(t, []model.Item{listed[5], listed[6], listed[2], listed[3], listed[4], listed[0], listed[1]}, items)
}
