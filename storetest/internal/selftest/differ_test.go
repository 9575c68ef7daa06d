package storetest

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/durable"
)

func TestDifferFindsTheStoreThatDiffers(t *testing.T) {
	Differ(t, map[string]Harness{"one": goodHarness(), "other": goodHarness()})
	for name, fault := range map[string]fault{
		"a wrong answer": sends(func(_ *broken, r *durable.AdvanceFence) { r.Fence++ }),
		"a wrong image":  shows(func(img *ownerImage) { img.Receipts = nil }),
	} {
		v := verdictOf(t, func(t T) { differ(t, map[string]Harness{"a sound one": goodHarness(), "broken": fault.harness()}) })
		if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, "broken: step") {
			t.Errorf("%s: want a failure of the broken store, got:\n%s", name, all)
		}
	}
	if v := verdictOf(t, func(t T) { differ(t, map[string]Harness{"alone": goodHarness()}) }); !v.Failed() {
		t.Error("one store has nothing to differ from")
	}
}
