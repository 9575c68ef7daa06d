package console_test

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const waitingExports = "?page=list&kind=job&state=waiting&name=export"

func recordExports(t *testing.T, db *memory.Store, first, end int) {
	t.Helper()
	_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{ID: fmt.Sprint(first)}) // registers the trigger
	require.NoError(t, err)
	var records []occurrence.Record
	for n := first + 1; n < end; n++ {
		records = append(records, occurrence.Record{Trigger: "export", IdempotencyID: fmt.Sprint(n), Payload: []byte("{}")})
	}
	for some := range slices.Chunk(records, 1000) {
		_, err := db.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: countersign.DefaultScope(), Records: some})
		require.NoError(t, err)
	}
}

// finish presses "Continue" for as long as there is that button. On a slow machine, a request does only a part.
func finish(p page) page {
	for p.status == http.StatusOK && strings.Contains(p.html, ">Continue<") {
		p = p.submit()
	}
	return p
}

func TestBulkActionTouchesOnlyItsPreview(t *testing.T) {
	db := memory.New()
	recordExports(t, db, 0, 120)
	list := newClient(t, db, "ann").get(waitingExports)
	preview := list.click("Next page").click("Cancel all")
	assert.Contains(t, preview.text(), "120 records", "all that the filter finds, not the page")

	recordExports(t, db, 120, 125)
	list.click("Cancel").submit("reason", "one by one")
	objection := preview.submit("reason", "")
	assert.Equal(t, http.StatusBadRequest, objection.status)
	first := objection.submit("reason", "not needed", "step", "15")
	assert.Contains(t, first.text(), "15 of 120 records Cancelled 14 Changed since the preview 1 Refused 0")
	assert.Contains(t, finish(first).text(), "Finished Cancelled 119 Changed since the preview 1 Refused 0")
	assert.Contains(t, list.get(waitingExports).click("Cancel all").text(), "5 records")

	assert.Contains(t, finish(preview.submit("reason", "sent twice")).text(), "Finished Cancelled 0")
	assert.Len(t, actsOf(t, db), 120)
}

func TestBulkActionContinuesAfterAnOutage(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	recordExports(t, db, 0, 5)
	begun := newClient(t, db, "ann").get(waitingExports).click("Cancel all").submit("reason", "not needed", "step", "2")

	require.NoError(t, db.Close())
	stopped := begun.submit()
	assert.Equal(t, http.StatusServiceUnavailable, stopped.status)
	assert.Contains(t, stopped.text(), "2 of 5 records")

	db = database.Open()
	stopped.handler = newClient(t, db, "ann").handler // of another process
	assert.Contains(t, finish(stopped.submit()).text(), "Finished Cancelled 5")
	assert.Len(t, actsOf(t, db), 5)
}

func TestPreviewThatIsTooLargeComesInParts(t *testing.T) {
	tier.Slow(t)
	db := memory.New()
	recordExports(t, db, 0, 10_010)
	preview := newClient(t, db, "ann").get(waitingExports).click("Cancel all")
	assert.Contains(t, preview.text(), "10,000 records")
	action, fields := preview.form("reason", "not needed")
	assert.Less(t, len(fields.Encode()), 1<<20)

	query, err := url.ParseQuery(action[1:])
	require.NoError(t, err)
	query.Set("after", query.Get("more"))
	assert.Contains(t, preview.get("?"+query.Encode()).text(), "Cancel for good: 10 records")
}

func TestPreviewOfLongIDsFitsIntoAForm(t *testing.T) {
	tier.Slow(t)
	db := memory.New()
	recordExports(t, db, 0, 1)
	random := rand.NewChaCha8([32]byte{})
	records := make([]occurrence.Record, 3_000)
	for i := range records {
		id := make([]byte, countersign.MaxIdentityBytes/2)
		_, _ = random.Read(id)
		records[i] = occurrence.Record{Trigger: "export", IdempotencyID: hex.EncodeToString(id), Payload: []byte("{}")}
	}
	for some := range slices.Chunk(records, 1000) {
		_, err := db.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: countersign.DefaultScope(), Records: some})
		require.NoError(t, err)
	}
	preview := newClient(t, db, "ann").get(waitingExports).click("Cancel all")
	action, fields := preview.form("reason", "not needed")
	assert.Less(t, len(fields.Encode()), 1<<20)
	assert.Greater(t, len(fields.Encode()), 1<<19)
	assert.Contains(t, action, "more=")
}

func TestBulkActionOverTenants(t *testing.T) {
	shop := incident.New(t, "")
	export := newClient(t, shop.DB, "ann").get("?page=list&kind=trigger&name=export")
	assert.Contains(t, finish(export.click("Pause all").submit("reason", "migration")).text(), "Paused 2")
	overview := export.get("?page=overview")
	assert.Contains(t, overview.text(), "Paused in 2 tenants")
	assert.Contains(t, finish(overview.click("Resume").submit("reason", "done")).text(), "Resumed 2")

	broken := export.click("Pause all").submit("reason", "again", "progress", "cut off")
	assert.Equal(t, http.StatusBadRequest, broken.status)
}
