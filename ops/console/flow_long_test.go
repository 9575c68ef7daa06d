package console_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
)

func (p page) countBars() int { return strings.Count(p.html, `class="step-bar`) }

func (p page) countRows() int { return strings.Count(p.html, `class="entry"`) }

func TestLongFlowShowsItsLatestStepsAndThoseWithAProblem(t *testing.T) {
	clock := countersigntest.Memory(t)
	db := clock.Open()
	incident.HoldLongFlow(t, db, 230, clock.Advance)

	found := newClient(t, db, "ann").search("research-1")
	for _, p := range []page{found, found.click("flow:research research-1")} {
		requireInOrder(t, p.text(), "219 are not listed", "turn-3 ", "Failed", "turn-221", "turn-230", "Held", "not to scale",
			"Timeline", "Recorded", "2 entries are left out", "turn-3 ", "unreadable", "217 entries are left out", "turn-221")
		assert.Equal(t, 11, p.countBars())
		assert.Equal(t, 13, p.countRows())
		assert.GreaterOrEqual(t, strings.Count(p.html, `width="5.3%"`), 9, "the hold leaves room for the other bars")
		assert.Equal(t, 230, p.click("Show all").countBars())
		assert.Equal(t, 232, p.click("Show more").countRows())
	}
}

func TestFanOutShowsItsCountsAndTheChildrenThatNeedAttention(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.HoldFanOut(t, db, 230)

	ann := newClient(t, db, "ann")
	found := ann.search("batch-1")
	for _, p := range []page{found, found.click("doc-7"), ann.search("upload-1")} {
		requireInOrder(t, p.text(), "228 Done 1 Failed 1 Held", "doc-3 ", "Failed", "unreadable", "doc-7 ", "Held",
			"Timeline", "doc-3 started", "doc-7 started", "223 children have started")
		assert.LessOrEqual(t, p.countBars(), 4)
		assert.NotContains(t, p.text(), "Completed", "a finished child is among the records")
		all := p.click("Show all")
		assert.Equal(t, 231, all.countBars())
		assert.Contains(t, all.text(), "vector of "+incident.Secret)
	}
	blind := ann.as("blind").search("batch-1")
	assert.NotContains(t, blind.html+blind.click("Show all").html, incident.Secret)
}

func TestChildOfALargeFanOutDoesNotCountItsSiblings(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.HoldFanOut(t, db, 300)

	ofParent := newClient(t, db, "ann").search("batch-1")
	requireInOrder(t, ofParent.text(), "298 Done 1 Failed 1 Held")
	ofChild := ofParent.click("doc-7")
	requireInOrder(t, ofChild.text(), "Children", "299 are not listed", "doc-7 ", "Held",
		"Timeline", "299 children have started")
	assert.NotRegexp(t, `\d Done`, ofChild.text(), "a part is counted as if it were all")
	requireInOrder(t, ofChild.click("Show all").text(), "298 Done 1 Failed 1 Held")
}

func TestRequestHasOneRowWithItsStatus(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.HoldFanOut(t, db, 1)

	for user, body := range map[string]string{"ann": "queued for", "blind": "payload hidden from you"} {
		p := newClient(t, db, user).search("upload-1")
		requireInOrder(t, p.text(), "Timeline", "request Answered", "HTTP 202 Accepted", body, "Recorded")
		assert.NotRegexp(t, "Published|Response body", p.text())
	}
}
