package console_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUndoOfManyFlowsWarnsOfEachIrreversibleStep(t *testing.T) {
	d := newDesk(t)
	failure := errors.New("timeout")
	ship := func(context.Context, string) (int, error) { return 0, failure }
	order := flow.Define[bool, int]("order", flow.Options{})
	order.Handle(d.worker, func(f *flow.Run, isShipping bool) (int, error) {
		if !isShipping {
			return 0, flow.Sleep(f, "wait", 24*time.Hour)
		}
		return flow.Step(f, "ship", ship, flow.Irreversible)
	})
	for n := range 62 { // more than a preview is sure to check
		_, err := order.Start(t.Context(), d.db, n >= 60, &occurrence.RecordOptions{ID: fmt.Sprint("order-", n)})
		require.NoError(t, err)
	}
	d.pass(0)
	const warning = `Its irreversible step "ship" is under way`
	assert.NotContains(t, d.ann.get("?page=bulk&action=undo&kind=job&state=sleeping").text(), "may not be undone")
	list := d.ann.get("?page=list&kind=job&state=retrying")
	all := d.ann.get("?page=bulk&action=undo&kind=job&state=waiting")
	for _, preview := range []page{list.tick("undo", list.picks()...), all} {
		assert.Regexp(t, `2 flows may not be undone.*`+warning+`.* flow:order order-6[01] flow:order order-6[01] Reason`, preview.text())
	}
	requireInOrder(t, all.submit("reason", "a recall").text(), "Finished", "2 flows may not be undone")

	failure = nil
	d.pass(time.Hour)
	requireInOrder(t, d.ann.search("order-61").click("flow:order order-61").text(),
		"is done. It was cancelled too late to be undone", "nothing was undone", "Timeline")
	assert.NotContains(t, d.ann.search("order-1").text(), "too late")
}
