package console_test

import (
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var pickPattern = regexp.MustCompile(`name="pick" value="([^"]*)"`)

// boxes returns the values of all check boxes. The first one is that for the whole page.
func (p page) boxes() []string {
	var values []string
	for _, match := range pickPattern.FindAllStringSubmatch(p.html, -1) {
		values = append(values, html.UnescapeString(match[1]))
	}
	return values
}

// picks returns the values of the rows' check boxes.
func (p page) picks() []string { return p.boxes()[1:] }

// tick sends the form of a list with some of its boxes.
func (p page) tick(action string, picks ...string) page {
	p.t.Helper()
	target, _ := p.form()
	return p.send(http.MethodPost, target, url.Values{"action": {action}, "pick": picks}, sameOrigin)
}

func TestOnlySelectedRecordsAreTouched(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", idsFrom("order-", 60)...)
	second := s.ann.get(jobList).click("Next page")
	preview := second.tick("cancel", second.picks()[2:5]...)
	requireInOrder(t, preview.text(), "Cancel selected", "3 records", "3 Quarantined")
	assert.Empty(t, actsOf(t, s.db), "a preview changes nothing")

	target, _ := preview.form()
	assert.Equal(t, "list", preview.get(target).url.Query().Get("page"), "loaded again, it does not become a preview of all")
	assert.Contains(t, finish(preview.submit("reason", "tests")).text(), "Finished Cancelled 3")
	var picked, touched []string
	for _, pick := range second.picks()[2:5] {
		fields, err := url.ParseQuery(pick)
		require.NoError(t, err)
		picked = append(picked, fields.Get("subject"))
	}
	for _, act := range actsOf(t, s.db) {
		touched = append(touched, string(act.Subject))
	}
	assert.ElementsMatch(t, picked, touched)
}

func TestSelectAllTakesThePageAsItWasSeen(t *testing.T) {
	odd := []string{"a/b/../c", "with space", "..", "<script>", `"q"&x=1#f?`, "100%25 + 1", "注文-4711", "a;b", "line\r\nbreak", strings.Repeat("x", 256)}
	s := newJobShop(t)
	s.run(s.invoice, "550", odd...)
	list := s.ann.get(jobList)
	s.run(s.invoice, "550", "later")
	preview := list.tick("retry", list.boxes()[:3]...) // the box for all, and two rows once more
	assert.Contains(t, finish(preview.submit("reason", "repaired")).text(), "Finished Retried 10 Changed since the preview 0")
	assert.Equal(t, 1, s.ann.get(jobList).numRows())
}

func TestSelectionLeavesOutWhatHasChangedSinceTheList(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "a")
	s.Advance(time.Second)
	s.run(s.invoice, "550", "b")
	list := s.ann.as("blind").get(jobList)
	s.ann.get(jobList).click("Retry").submit("reason", "one more try")
	s.run(s.invoice, "") // it is in the list again, after another attempt

	preview := list.tick("cancel", list.picks()...)
	requireInOrder(t, preview.text(), "1 record", "changed since you saw the list", "invoice a", "ann retried it", "one more try")
	assert.Contains(t, finish(preview.submit("reason", "tests")).text(), "Finished Cancelled 1")
}

func TestBulkResultNamesWhoWasFirst(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "a")
	s.Advance(time.Second)
	s.run(s.invoice, "550", "b", "c")
	preview := s.ann.as("blind").get(jobList).click("Retry all")
	s.Advance(time.Second)
	s.ann.get(jobList).click("Cancel").submit("reason", "it was a test")
	result := finish(preview.submit("reason", "repaired", "step", "1"))
	requireInOrder(t, result.text(), "Retried 2 Changed since the preview 1", "invoice a", "ann cancelled it", "it was a test")
}

func TestBadSelectionChangesNothing(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "a")
	list := s.ann.get(jobList)
	assert.Contains(t, list.tick("retry").text(), "No record is selected")
	assert.Equal(t, http.StatusBadRequest, list.tick("retry", "%zz").status)
	assert.Equal(t, http.StatusBadRequest, list.tick("retry", idsFrom("subject=job/", 51)...).status)
	assert.Equal(t, http.StatusBadRequest, list.tick("erase", list.picks()...).status)
	assert.Contains(t, list.tick("retry", "subject=nothing").text(), "There is nothing to do")
	assert.Contains(t, list.tick("skip", list.picks()...).text(), "There is nothing to do")
	assert.Empty(t, s.ann.as("reader").get(jobList).boxes())
	assert.Empty(t, actsOf(t, s.db))
}
