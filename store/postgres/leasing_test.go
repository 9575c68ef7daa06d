package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
)

func TestJobIsLeasedWhenItIsRecorded(t *testing.T) {
	tier.Slow(t)
	backendtest.Leasing(t, harness(serverDSN(t), 1, nil), true)
}
