package console_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const mailLimitsLink = "?page=limits&subject=trigger/default/default/mail"

// newLimiter returns the client of an operator who may change limits, and nothing else.
func newLimiter(t *testing.T, db store.Backend, name string) client {
	t.Helper()
	handler, err := console.New(db, console.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: name, MayChangeLimits: true}, nil
	}})
	require.NoError(t, err)
	return client{t: t, handler: handler, base: "http://shop.example/"}
}

func recordMail(t *testing.T, db store.Backend, scope countersign.Scope) {
	t.Helper()
	_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: scope})
	require.NoError(t, err)
}

// claimMail brings options that allow 20 jobs at once, and 100 in 15 minutes.
func claimMail(t *testing.T, db store.Backend) {
	t.Helper()
	code := occurrence.Definition{LiveLeases: 20, RateLimit: occurrence.RateLimit{Count: 100, Period: 15 * time.Minute}}
	_, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Triggers: []string{"mail"}, Worker: "w", Definitions: map[string]occurrence.Definition{"mail": code},
	})
	require.NoError(t, err)
}

func newMailStore(t *testing.T) store.Backend {
	db := countersigntest.Memory(t).Open()
	recordMail(t, db, countersign.DefaultScope())
	claimMail(t, db)
	return db
}

func TestOperatorChangesRemovesAndResetsLimits(t *testing.T) {
	form := newLimiter(t, newMailStore(t), "lee").get(mailLimitsLink)
	assert.Contains(t, form.text(), "Concurrency 20 from the code Rate limit 100 per 15 minutes from the code")
	assert.Contains(t, form.html, `<option value="15m0s" selected>15 minutes`)

	lowered := form.submit("concurrency", "5", "rate", "100", "period", "15m0s", "burst", "", "reason", "the provider is slow")
	requireInOrder(t, lowered.text(), "The limits are saved", "5 override the code says 20", "100 per 15 minutes from the code", "Last changed by lee")
	assert.Contains(t, lowered.get("?page=audit").text(), "the provider is slow (concurrency from 20 to 5)")

	removed := lowered.submit("rate", "", "reason", "a new contract")
	assert.Contains(t, removed.text(), "Rate limit none override the code says 100 per 15 minutes")
	assert.Contains(t, removed.submit("reset", "yes", "reason", "over").text(), "Concurrency 20 from the code Rate limit 100 per 15 minutes from the code")
}

func TestFormReadsAndShowsUnlimited(t *testing.T) {
	saved := newLimiter(t, newMailStore(t), "lee").get(mailLimitsLink).submit("concurrency", "Unlimited", "reason", "backlog")
	assert.Contains(t, saved.text(), "Concurrency unlimited override the code says 20")
	assert.Contains(t, saved.html, `name="concurrency" value="unlimited"`)
	assert.Contains(t, saved.submit("concurrency", "", "rate", "", "reason", "faster").text(), "Concurrency unlimited override the code says 20 Rate limit none")
}

func TestPageTellsAnOverrideFromWhatTheProgramHasConfigured(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: "mail", LiveLeases: 20}))
	form := newLimiter(t, db, "lee").get(mailLimitsLink)
	assert.Contains(t, form.text(), "Concurrency 20 configured")
	assert.NotContains(t, form.text(), "Reset to the code")

	lowered := form.submit("concurrency", "2", "reason", "slow")
	requireInOrder(t, lowered.text(), "Concurrency 2 override", "Reset to the code")
	requireInOrder(t, lowered.submit("reset", "yes", "reason", "over").text(), "Concurrency 20 configured", "No override holds now")
}

func TestFormKeepsTheCodesRateLimitBeforeTheFirstClaim(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	recordMail(t, db, countersign.DefaultScope())
	lee := newLimiter(t, db, "lee")
	lee.get(mailLimitsLink).submit("concurrency", "3", "rate", "", "reason", "careful")
	claimMail(t, db)
	assert.Contains(t, lee.get(mailLimitsLink).text(), "Concurrency 3 override the code says 20 Rate limit 100 per 15 minutes from the code")
}

func TestChangingLimitsNeedsItsOwnRight(t *testing.T) {
	db := newMailStore(t)
	form := newLimiter(t, db, "lee").get(mailLimitsLink)
	ann := newClient(t, db, "ann")
	assert.Equal(t, http.StatusForbidden, ann.get(mailLimitsLink).status)
	action, fields := form.form("concurrency", "5", "reason", "slow")
	assert.Equal(t, http.StatusForbidden, ann.send(http.MethodPost, action, fields, http.Header{"Origin": {"http://shop.example"}}).status)
	assert.Contains(t, form.get(mailLimitsLink).text(), "Concurrency 20")
	assert.NotContains(t, ann.get("").html, "page=limits")
}

func TestSecondOperatorLearnsWhoChangedTheLimits(t *testing.T) {
	db := newMailStore(t)
	late := newLimiter(t, db, "night-shift").get(mailLimitsLink)
	newLimiter(t, db, "day-shift").get(mailLimitsLink).submit("concurrency", "5", "reason", "slow")
	for _, concurrency := range []string{"5", "50"} {
		refused := late.submit("concurrency", concurrency, "reason", "backlog")
		assert.Equal(t, http.StatusConflict, refused.status)
		requireInOrder(t, refused.text(), "Nothing was changed", "day-shift", "Concurrency 5 override")
	}
}

func TestWrongLimitsKeepTheFormAndSayWhatIsWrong(t *testing.T) {
	form := newLimiter(t, newMailStore(t), "lee").get(mailLimitsLink)
	for _, c := range []struct{ field, value, want string }{
		{"concurrency", "0", "pause the job kind"},
		{"concurrency", "2.5", "must be a whole number"},
		{"concurrency", "1000001", "not between 1 and 1000000"},
		{"concurrency", "20", "these are the limits in effect"},
		{"rate", "-1", "Leave it empty for no limit"},
		{"period", "often", "Choose the period"},
		{"burst", "101", "not greater than the rate limit"},
		{"reason", " ", "Give a reason"},
		{"seen", "", "Load this page again"},
	} {
		refused := form.submit("reason", "typed", c.field, c.value)
		assert.Equal(t, http.StatusBadRequest, refused.status, c)
		assert.Contains(t, refused.text(), c.want)
		assert.Contains(t, refused.text(), "Concurrency 20 from the code")
	}
}

func TestLimitsAreChangedInOneTenantAtATime(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	for _, tenant := range []string{"north", "south"} {
		recordMail(t, db, countersign.Namespace{EventStore: "shop", Name: tenant}.Scope())
	}
	choice := newLimiter(t, db, "lee").get("?page=limits&name=mail")
	choice.click("Change limits").submit("concurrency", "5", "reason", "slow")
	requireInOrder(t, choice.get("?page=limits").text(), "mail north 5 override", "mail south 1 by default")
}
