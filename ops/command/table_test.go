package command

import (
	"io"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestListFitsATerminalAndItsSubjectsAreAccepted(t *testing.T) {
	db := memory.New()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "charge", "order-42", 1))
	id := occurrence.ID(countersign.DefaultScope(), "charge", "order-42")
	items := []ops.Item{{Subject: countersign.NewSubject("job", id), State: "quarantined", Title: "charge order-42", Error: strings.Repeat("no such user ", 8) + "住所がありません"}}
	for _, key := range []string{"shop/payments:" + id, "shop/payments:0" + id[1:63] + "1", "other:" + id + "/charge", "orders:" + strings.Repeat("x", 40)} {
		terms := ack.Terms{Effect: ack.LocalAtomic, Lease: 1e9}
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
		require.NoError(t, err)
		items = append(items, ops.Item{Subject: countersign.NewSubject("delivery", key), State: "effect_indeterminate", Title: "call of " + jobstep.CallPrefix})
	}
	for _, width := range []int{60, 80, 120, 500} {
		var out strings.Builder
		c := &call{db: db, out: &out, errs: io.Discard, width: width}
		require.NoError(t, c.printItems(items))
		var accepted []countersign.Subject
		for line := range strings.Lines(out.String()) {
			assert.LessOrEqual(t, textWidth(line), width+len("\n"), line)
			if first := strings.Fields(line)[0]; isSubject(first) {
				s, err := c.subject(t.Context(), first)
				require.NoError(t, err)
				accepted = append(accepted, s)
				found, _, err := c.findItems(t.Context(), first)
				require.NoError(t, err)
				assert.NotEmpty(t, found, "find %s", first)
			}
		}
		require.Len(t, accepted, len(items), out.String())
		for n, i := range items {
			assert.Equal(t, i.Subject, accepted[n])
		}
		assert.NotContains(t, out.String(), id)
		assert.Equal(t, 8, strings.Count(out.String(), "user"), "nothing is cut off")
	}

	var pipe strings.Builder
	require.NoError(t, (&call{out: &pipe}).printItems(items))
	assert.Equal(t, 1+len(items), strings.Count(pipe.String(), "\n"))
	assert.Equal(t, 3, strings.Count(pipe.String(), id))
}
