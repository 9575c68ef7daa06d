package engine_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestRefusedDeliveriesWithNewlinesArePaged(t *testing.T) {
	db := memory.New()
	longest := "z\n" + strings.Repeat("z", countersign.MaxIdentityBytes-2)
	want := [][2]string{{"a", "b\n1"}, {"a", "b\nc"}, {"a\nb", "c"}, {"a\nb", "d\n"}, {"b", "c"}, {longest, longest}}
	for _, d := range want {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: d[0], Delivery: d[1], Malformed: "broken"})
		require.NoError(t, err)
	}
	req := ack.ListRefusedDeliveries{Limit: 1}
	for _, d := range want {
		page, err := db.ListRefusedDeliveries(t.Context(), req)
		require.NoError(t, err)
		require.Len(t, page.Deliveries, 1)
		require.Equal(t, d, [2]string{page.Deliveries[0].Key, page.Deliveries[0].Delivery})
		req.After = page.Next
	}
	page, err := db.ListRefusedDeliveries(t.Context(), req)
	require.NoError(t, err)
	require.Empty(t, page.Deliveries)
}
