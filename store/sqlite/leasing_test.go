package sqlite_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
)

func TestJobIsLeasedWhenItIsRecorded(t *testing.T) {
	backendtest.Leasing(t, harness(), true)
}
