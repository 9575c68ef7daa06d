package browser_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The script drives the form of the erasure, and must leave that of the decisions alone.
func anErasureListsAMessage(t *testing.T, ann *shift) {
	s := newService(t)
	s.record(occurrence.Define[string]("sync-profile", occurrence.JobOptions{}), "customer-7")
	require.NoError(t, relay.Send(t.Context(), s.db, relay.Message{Kind: "mail", Key: "order-4711", Payload: []byte("a printer named customer-7")}))
	console, _ := serve(t, s.db)
	ann.open(console + "?page=erase&id=customer-7&scan=yes")
	ann.sees("1 record will be erased", "Are these this person's?", "its payload has the id")
	evaluate[string](ann.tab, `document.querySelector("#erasure-listed [name=reason]").value = "it is about a printer"`)
	ann.count()
	evaluate[bool](ann.tab, `document.querySelector("[name=subject]").click(), true`)
	ann.follow("Keep selected: somebody else's")
	ann.sees("1 record will be erased", "ann has said that it is somebody else's")
}

func TestErasuresInABrowser(t *testing.T) {
	b := openTab(t)
	for name, open := range map[string]func(t *testing.T) store.Backend{
		"memory":   func(*testing.T) store.Backend { return memory.New() },
		"postgres": func(t *testing.T) store.Backend { return postgrestest.New(t, "").Open() },
	} {
		t.Run(name, func(t *testing.T) {
			defer b.lend(t)()
			db := open(t)
			eraseASubjectWithDoubleClicks(t, b, db)
			eraseAnOwnerThatChanges(t, b, db)
		})
	}
}

func confirmErasure(b *tab) {
	b.fill("reason", "request 17")
	evaluate[bool](b, `document.querySelector("[name=for_good]").click(), true`)
}

func commitTo(t *testing.T, db store.Backend, c durable.Commit) {
	c.Create, c.Inbox.ID = true, fmt.Sprint(c.ExpectedPosition)
	c.State = durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1})
	_, err := db.CommitOwner(countersign.WithDataSubject(t.Context(), "creator"), c)
	require.NoError(t, err)
}

// The second click comes before, during or after the first request. The result must be the same.
func eraseASubjectWithDoubleClicks(t *testing.T, b *tab, db store.Backend) {
	console, _ := serve(t, db)
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{})
	for _, pause := range []int{0, 40, 250} {
		guest := fmt.Sprint("guest-", pause)
		_, err := mail.RecordAll(countersign.WithDataSubject(t.Context(), guest), db, make([]string, 18), nil)
		require.NoError(t, err)
		require.NoError(t, mail.Schedule(t.Context(), db, "@weekly", "", &occurrence.ScheduleOptions{ID: guest, DataSubject: guest}))
		commitTo(t, db, durable.Commit{Owner: "booking of " + guest, Label: &durable.OwnerLabel{DataSubject: guest}})

		b.open(console + "?page=erase-subject&name=" + guest)
		assert.Contains(t, b.text(), "The erasure closes 1 owner for good")
		confirmErasure(b)
		clickTwice := `(button => { button.click(); setTimeout(() => button.click(), %d); return true })(document.querySelector("button.danger"))`
		evaluate[bool](b, fmt.Sprintf(clickTwice, pause))
		for hasResult := false; !hasResult; time.Sleep(50 * time.Millisecond) {
			require.NoError(t, b.ctx.Err())
			const isLoaded = `document.readyState === "complete" && !document.querySelector("[name=for_good]:checked")`
			hasResult, _ = chromedp.Run(b.ctx, chromedp.Evaluate[bool](isLoaded)) // it fails while the page is replaced
		}
		assert.Contains(t, b.text(), "Complete No record with this data subject has data any more")
		b.navigate(chromedp.Reload())
		assert.Contains(t, b.text(), "Complete")
		assert.Contains(t, b.text(), "ann: request 17 (erased 1 owner, 1 schedule, 0 answers, 18 jobs")
		left, err := ops.EraseDataSubject(t.Context(), db, ops.Decision{DryRun: true}, guest, nil)
		require.NoError(t, err)
		assert.Zero(t, left.Erased)
	}
}

func eraseAnOwnerThatChanges(t *testing.T, b *tab, db store.Backend) {
	console, _ := serve(t, db)
	commitTo(t, db, durable.Commit{Owner: "seller-9"})
	b.open(console + "?page=erase-subject&name=creator")
	assert.Contains(t, b.text(), "This person's work has created it, but others may share it")

	b.open(console + "?page=erase&id=seller-9")
	payout := durable.Intent{ID: "payout-1", Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}, NotBefore: time.Now().AddDate(100, 0, 0)}
	commitTo(t, db, durable.Commit{Owner: "seller-9", ExpectedPosition: 1, Effects: []durable.Intent{payout}})
	confirmErasure(b)
	b.do(b.mouseClick("Erase 1 record"))
	b.await(`document.querySelector("main").innerText.includes("Nothing was erased yet")`)
	assert.Contains(t, b.text(), `"payout-1" (not sent yet)`)
	confirmErasure(b)
	b.do(b.mouseClick("Erase 1 record"))
	b.await(`document.getElementById("erasure-verdict")`)
	assert.Contains(t, b.text(), "Complete 1 record was erased")
}
