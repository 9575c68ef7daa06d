package console_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDataSubjectIsPreviewedAndErased(t *testing.T) {
	const link = "?page=erase-subject&name=acme%2Fcustomer-7"
	db := memory.New()
	recordProfile(t, db, occurrence.RecordOptions{ID: "customer-7", DataSubject: "acme/customer-7"})
	recordProfile(t, db, occurrence.RecordOptions{})
	assert.Equal(t, http.StatusForbidden, clientOf(t, db, console.Operator{Name: "ann", MayAct: true}).get(link).status)
	eve := clientOf(t, db, eraser)
	assert.Contains(t, eve.get("?page=erase-subject").text(), "Erase a data subject")
	assert.Contains(t, eve.get(link+"&check=yes").text(), "jobs of sync-profile")

	preview := eve.get(link)
	assert.Contains(t, preview.text(), "The erasure ends 1 unfinished job")
	assert.Equal(t, http.StatusBadRequest, preview.submit("reason", "request 17").status, "without the tick")
	assert.Equal(t, 1, countUnerased(t, db))

	assert.Contains(t, preview.confirmErasure().text(), "Complete No record with this data subject has data any more")
	assert.Zero(t, countUnerased(t, db))
	assert.Contains(t, eve.get(link).text(), "There is nothing to erase")
	assert.Contains(t, eve.get("?page=audit").text(), "request 17 (erased 0 answers, 1 job")
}

func TestErasureOfADataSubjectNeedsTheTokenOfItsRecords(t *testing.T) {
	s := newJobShop(t)
	recordProfile(t, s.db, occurrence.RecordOptions{ID: "customer-7", DataSubject: "customer-7"})
	preview := clientOf(t, s.db, eraser).get("?page=erase-subject&name=customer-7")
	answer := preview.confirmErasure("seen", "")
	assert.Equal(t, http.StatusConflict, answer.status)
	assert.Contains(t, answer.text(), "These records will be erased")

	_, err := s.invoice.Record(t.Context(), s.db, "550", &occurrence.RecordOptions{DataSubject: "customer-7"})
	require.NoError(t, err)
	answer = preview.confirmErasure()
	assert.Equal(t, http.StatusConflict, answer.status)
	assert.Contains(t, answer.text(), "Nothing was erased")
	assert.Equal(t, 1, countUnerased(t, s.db))

	s.run(s.invoice, "")
	assert.Contains(t, answer.confirmErasure().text(), "Complete No record", "a failed attempt changes no token")
}
