package record

import (
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/projection"
	"github.com/stretchr/testify/assert"
)

func TestProjectionIsNotOfferedASkip(t *testing.T) {
	item := PartitionItem(projection.Key("totals"), eventlog.Partition{Source: "order-1", Quarantined: true})
	assert.Equal(t, []model.Action{model.Retry}, item.Actions)
}
