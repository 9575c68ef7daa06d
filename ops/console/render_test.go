package console_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const wholeMenu = "Overview Needs attention Processes Storage Read models Records Jobs Flows Outbox Calls Dead letters Partitions Job kinds Schedules Owners Operators Audit log"

func (p page) menu() string { return p.part("nav", `id="menu"`) }

func TestSectionAppearsWithItsFirstRecord(t *testing.T) {
	db := memory.New()
	ann := newClient(t, store.Wrap(db), "ann")
	assert.Equal(t, "Overview Needs attention Processes Storage Operators Audit log", ann.get("").menu())
	byURL := ann.get("?page=list&kind=schedule")
	assert.Equal(t, http.StatusOK, byURL.status)
	assert.Contains(t, byURL.menu(), "Schedules")

	recordExports(t, db, 0, 1)
	assert.Equal(t, "Overview Needs attention Processes Storage Records Jobs Flows Job kinds Operators Audit log", ann.get("").menu())
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "stock"}))
	assert.Contains(t, ann.get("").menu(), "Jobs Flows Outbox Job kinds")
	_, err := port.Of(db).Letters().CountFailure(t.Context(), deadletter.Message{Handler: "orders", ID: "1"}, "no stock")
	require.NoError(t, err)
	assert.Contains(t, ann.get("").menu(), "Jobs Flows Outbox Calls Dead letters Job kinds")

	assert.Equal(t, wholeMenu, newClient(t, incident.New(t, "").DB, "ann").get("").menu())
}

func TestMenuHidesNothingWhileTheDatabaseIsAway(t *testing.T) {
	db := awayStore{store.Wrap(memory.New()), func(context.Context) error { return errors.New("connection refused") }}
	assert.Equal(t, wholeMenu, newClient(t, db, "ann").get("").menu())
}

func TestPagesTellTheRightsOfTheOperator(t *testing.T) {
	db := memory.New()
	recordExports(t, db, 0, 1)
	for tags, operator := range map[string]console.Operator{
		"eve":                       {MayAct: true, MaySeePayloads: true},
		"eve read only no payloads": {},
		"eve may not retry or cancel may erase no payloads": {MayErase: true},
		"eve may not retry or cancel may change limits":     {MayChangeLimits: true, MaySeePayloads: true},
	} {
		operator.Name = "eve"
		handler, err := console.New(db, console.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) { return operator, nil }})
		require.NoError(t, err)
		kinds := client{t: t, handler: handler, base: "http://shop.example/"}.get("?page=list&kind=trigger")
		assert.Equal(t, tags, kinds.part("p", `class="operator"`))
		if operator.MayChangeLimits {
			assert.Equal(t, http.StatusOK, kinds.click("Change limits").status)
			assert.Contains(t, kinds.get("?page=bulk&kind=job&action=retry").text(), "Your rights don't include this action")
		} else {
			assert.NotContains(t, kinds.text(), "Change limits")
		}
	}
}
