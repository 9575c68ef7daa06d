package browser_test

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops/console"
)

func TestFormFocusesItsReason(t *testing.T) {
	b := openTab(t)
	ann, _ := serve(t, incident.New(t, "").DB)
	for list, button := range map[string]string{"job": "Cancel", "trigger": "Change limits"} {
		b.open(ann + "?page=list&kind=" + list)
		b.click(button)
		b.await(`document.activeElement.name === "reason"`)
		b.press("go/?") // each of these is a shortcut
		assert.Equal(t, "go/?", evaluate[string](b, "document.activeElement.value"))
	}
}

func TestDoubleClickShowsThatItWasDone(t *testing.T) {
	b := openTab(t)
	db := countersigntest.Memory(t).Open() // its clock stands still
	incident.FillLimits(t, db)
	pages, err := console.New(db, console.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: "ann", MayAct: true}, nil
	}})
	require.NoError(t, err)

	// As with a double click, the browser never shows the answer to the first request.
	var posts atomic.Int32
	firstIsDone := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || posts.Add(1) > 1 {
			pages.ServeHTTP(w, r)
			return
		}
		pages.ServeHTTP(httptest.NewRecorder(), r)
		w.WriteHeader(http.StatusNoContent) // the browser stays on the form
		close(firstIsDone)
	}))
	t.Cleanup(server.Close)

	b.open(server.URL + "?page=list&kind=job&state=waiting")
	b.click("Cancel")
	b.fill("reason", "a test order")
	evaluate[bool](b, `document.getElementById("decision").requestSubmit(), true`)
	<-firstIsDone
	b.click("Cancel for good")
	assert.Contains(t, b.text(), "Cancelled by ann: a test order")
}
