package selftest

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func TestDifferFindsTheStoreThatDiffers(t *testing.T) {
	t.Run("sound stores", func(t *testing.T) {
		setFlag(t, "rapid.checks", "5")
		catalogue.Differ(t, map[string]suite.Harness{"one": goodHarness(), "other": goodHarness()})
	})
	for name, fault := range map[string]fault{
		"a wrong answer": sends(func(_ *broken, r *durable.AdvanceFence) { r.Fence++ }),
		"a wrong image":  shows(func(img *ownerImage) { img.Receipts = nil }),
	} {
		v := verdictOf(t, func(t suite.T) {
			catalogue.Differ(t, map[string]suite.Harness{"a sound one": goodHarness(), "broken": fault.harness()})
		})
		if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, "broken: step") {
			t.Errorf("%s: want a failure of the broken store, got:\n%s", name, all)
		}
	}
	if v := verdictOf(t, func(t suite.T) { catalogue.Differ(t, map[string]suite.Harness{"alone": goodHarness()}) }); !v.Failed() {
		t.Error("one store has nothing to differ from")
	}
}
