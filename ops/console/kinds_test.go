package console_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var currentSection = regexp.MustCompile(`data-shortcut="." aria-current="page">(.*?)</a>`)

// section returns the entry of the menu that is highlighted.
func (p page) section() string { return textOf(currentSection.FindStringSubmatch(p.html)[1]) }

func TestFlowsHaveTheirOwnSection(t *testing.T) {
	db := memory.New()
	incident.NewFlowTrouble(db).LeaveUnread(t, "bill-1")
	recordExports(t, db, 0, 1)
	flows := newClient(t, db, "ann").get("?page=list&kind=job&name=flow:*")
	assert.Contains(t, flows.html, `href="?page=list&amp;kind=job&amp;name=flow%3A%2A" data-shortcut="f"`)
	assert.Equal(t, "Flows", flows.section())
	assert.Equal(t, "Flows", flows.click("flow:bill bill-1").section())

	waiting := flows.get("?page=list&kind=job&name=flow:*&state=waiting")
	assert.Equal(t, "Flows", waiting.section())
	assert.Contains(t, waiting.text(), "There is nothing here", "the export is no flow")
}

func TestDeadLettersHaveTheirOwnSection(t *testing.T) {
	db := memory.New()
	letter := deadletter.Letter{Origin: deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}}
	_, err := port.Of(db).Letters().KeepLetter(t.Context(), letter)
	require.NoError(t, err)
	letters := newClient(t, db, "ann").get("?page=list&kind=delivery&state=dead_letter")
	assert.Equal(t, "Dead letters", letters.section())
	assert.Equal(t, "Dead letter 1", letters.part("nav", `class="tabs"`))
	assert.Contains(t, letters.text(), "orders:1 message")
	assert.Equal(t, "Dead letters", letters.click("orders:1").section())
	assert.Equal(t, "Dead letters", letters.click("Replay all").section())
}

func TestJobListsShowTheStartOfPayloadsToThoseWhoMaySeeThem(t *testing.T) {
	db := memory.New()
	_, err := occurrence.Define[string]("mail", occurrence.JobOptions{}).Record(t.Context(), db, "<b>Dear "+strings.Repeat("ä", 500)+"end", nil)
	require.NoError(t, err)
	const waiting = "?page=list&kind=job&state=waiting"
	ann := newClient(t, db, "ann")
	assert.Regexp(t, `Dear ä+…`, ann.get(waiting).text())
	assert.NotContains(t, ann.get(waiting).html, "äend")
	assert.NotContains(t, ann.as("blind").get(waiting).html, "Dear")
}
