package errorgroup_test

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErrorsThatDifferInIDsAndNumbersHaveOnePattern(t *testing.T) {
	for want, texts := range map[string][]string{
		"no field VATNumber":               {"no field VATNumber", " no  field\nVATNumber\n"},
		"amount * is too low":              {"amount 5 is too low", "amount -12.50 is too low", "amount 1,000.5 is too low"},
		"order * not found":                {"order 404 not found", "order order-4711 not found", "order 7c9e6679-7425-40de-944b-e07fc1f90ae7 not found", "order 01ARZ3NDEKTSV4RRFFQ69G5FAV not found"},
		"charge * failed":                  {"charge ch_3NqX9a failed", "charge ch_NffrFeUf failed", "charge deadbeef failed", "charge 0xc000012345 failed", "charge aZbQWxcVkLmnOPqr failed"},
		"dial tcp *: refused":              {"dial tcp 10.0.0.7:5432: refused", "dial tcp 192.168.1.1:80: refused"},
		"dial tcp [*]:*: refused":          {"dial tcp [::1]:5432: refused", "dial tcp [fe80::abcd:beef]:80: refused"},
		"expired at *":                     {"expired at 2026-03-01T12:00:00Z", "expired at 2026-03-01 09:30:00.123+01:00", "expired at Mon, 02 Jan 2006 15:04:05", "expired at Tue Feb 3 10:00:00 2026"},
		"timeout after *":                  {"timeout after 1m30.5s", "timeout after 150µs"},
		"no mailbox <*>":                   {"no mailbox <ann@example.com>", "no mailbox <bob.b+1@mail.example.org>"},
		`user "*" is blocked`:              {`user "alice" is blocked`, `user "u-17" is blocked`},
		"tenant_id=* is unknown":           {"tenant_id=acme is unknown", "tenant_id=7 is unknown"},
		"rows [*] are bad":                 {"rows [1] are bad", "rows [1, 2, 3] are bad"},
		"GET /orders/*/items":              {"GET /orders/17/items", "GET /orders/a9f/items", "GET /orders/01ARZ3NDEKTSV4RRFFQ69G5FAV/items"},
		"HTTP 5xx for *":                   {"HTTP 502 for 17", "HTTP 503 for 404"},
		`for type uuid: "*"`:               {`for type uuid: "alice"`, `for type uuid: "a \"b\" c"`, `for type uuid: "17"`},
		`Atoi: parsing "*": bad`:           {`Atoi: parsing "bob"` + ": bad", `Atoi: parsing "1 000 €": bad`},
		`Get "https://crm.example/*": EOF`: {`Get "https://crm.example/users/ann": EOF`, `Get "https://crm.example?sig=Zk%2Fq%3D": EOF`},
		"GET http://*: EOF":                {"GET http://10.0.0.1:80/a/b: EOF", "GET http://10.0.0.2: EOF"},
		"HostID: *, slow down":             {"HostID: Uuag1LuByRx9e6j5/Onimru+KnJ/C1NPcfTWAtRPfTaOFg==, slow down", "HostID: /Ab/9xQw3ErT7yUi0oPa+sDf+, slow down"},
		`unknown skus ["*"]`:               {`unknown skus ["a-1"]`, `unknown skus ["a-1" "a-2" "a-3"]`, `unknown skus ["red", "dark blue"]`},
		`rows ['*'] are bad`:               {`rows ['a1'] are bad`, `rows ['a1', 'a2'] are bad`},
		`no table "events_*"`:              {`no table "events_2026_03"`, `no table "events_7"`, `no table "events_af3"`},
		"query returned * rows":            {"query returned 404 rows", "query returned 2 rows"},
		"count returned *":                 {"count returned 200", "count returned 499", "count returned 4711"},
		"coupon code * is used":            {"coupon code 404 is used", "coupon code 23505 is used"},
		"error *: bad row":                 {"error 404: bad row", "error 1062: bad row"},
		"send: 550 * <*>: rejected":        {"send: 550 5.1.1 <ann@example.com>: rejected", "send: 550 5.7.1 <bob@example.com>: rejected"},
		"import: * rows are bad":           {"import: 450 rows are bad", "import: 550 rows are bad", "import: 7 rows are bad"},
		"limit: * EUR":                     {"limit: 450 EUR", "limit: 550 EUR"},
		"mail for order * failed":          {"mail for order 450 failed", "mail for order 550 failed"},
		"crm: * no answer":                 {"crm: 502 no answer", "crm: 503 no answer"},
		"bank returned 5xx":                {"bank returned 502", "bank returned 503"},
		"Key (login, tenant)=(*) exists":   {"Key (login, tenant)=(alice, acme) exists", "Key (login, tenant)=(bob (old), 7) exists"},
		"Key (lower(login))=(*) exists":    {"Key (lower(login))=(alice) exists", "Key (lower(login))=(zoë) exists"},
		"rejected '*'":                     {"rejected 'o'brien@example.ie'", "rejected 'jürgen@müller.de'"},
		`customer "*" is blocked`:          {`customer "Ann Smith" is blocked`, `customer "Ludwig van Beethoven" is blocked`},
		`invalid input value "*"`:          {`invalid input value "not a date"`, `invalid input value "x"`},
		"x509: expired * ago":              {"x509: expired 3h ago"},
		"注文*が見つかりません":                      {"注文4711が見つかりません", "注文12が見つかりません"},
		"заказ №* не найден":               {"заказ №5 не найден", "заказ №٤٧١١ не найден"},
		"panic: index [*]":                 {"panic: index [5]\n\ngoroutine 7 [running]:\nmain.a()", "panic: index [6]\ngoroutine 9 [running]:\nmain.b()"},
	} {
		for _, text := range texts {
			assert.Equal(t, "«"+want+"»", errorgroup.Pattern(text), text)
		}
	}
}

func TestErrorsWithOtherWordsHaveOtherPatterns(t *testing.T) {
	long := strings.Repeat("row ", 200)
	seen := map[string]string{}
	for _, text := range []string{
		"timeout", "timeout while connecting", "HTTP 500", "HTTP 404", "HTTP 429", "status code: 401", "status code: 403",
		`column "email" does not exist`, `column "phone" does not exist`, "InvalidAccessKeyID", "SignatureDoesNotMatch",
		"bank returned 402", "bank returned 503", "bank responded with 401 for it", "bank responded with 429 for it",
		"response code: 401", "response code: 429", `{"code":401}`, `{"code":429}`, "SQLSTATE 23505", "SQLSTATE 40001", "SQLSTATE 22P02",
		"exit status 1", "exit status 137", "error code 17", "error code 18", "Error 1062 (23000): no", "Error 1213 (40001): no",
		`column "address_line1" is missing`, `column "vat_id2" is missing`, "no such column: line1", "no such column: vat2",
		`bank says "card expired"`, `bank says "no funds"`, `missing ["email"]`, `missing ["phone"]`, `{"error":"declined"}`, `{"error":"expired"}`,
		"https://crm.example/a: EOF", "https://bank.example/a: EOF", "/Billing/v2/CreateInvoice", "/Billing/v2/CancelInvoice",
		`charge order: "card declined"`, `charge order: "gateway timeout"`, `send invoice: "Mailbox is full"`, `send invoice: "Access denied"`,
		`{"errors":{"user":["is locked"]}}`, `{"errors":{"user":["must exist"]}}`,
		"expected 200, got 401", "expected 200, got 429", "POST https://bank.example/pay: 401", "POST https://bank.example/pay: 429",
		"Key (login)=(ann) exists", "Key (phone)=(ann) exists",
		"450 mailbox unavailable", "550 mailbox unavailable", "send: 450 rejected", "send: 550 rejected", `450 "no"`, `550 "no"`,
		"rcpt 450 4.1.1 <a@b.c>", "rcpt 550 5.1.1 <a@b.c>", "450-4.2.1 no", "550-5.2.1 no", "smtp: 450", "smtp: 550",
		"SMTP error 450: no", "SMTP error 550: no", "the mail server said 450", "the mail server said 550",
		"s3: denied", "ec2: denied", "a\nb", "a\nc", "注文1が見つかりません", "注文1は無効です",
		long + "expired", long + "revoked", long + "one " + long, long + "two " + long,
	} {
		pattern := errorgroup.Pattern(text)
		assert.NotContains(t, seen, pattern, text)
		seen[pattern] = text
	}
}

func TestOwnIDCountsAsAnIDWithoutADigit(t *testing.T) {
	assert.Equal(t, "«no plan for *»", errorgroup.Pattern("no plan for acme corp", "acme corp"))
	assert.Equal(t, "«planning failed for *»", errorgroup.Pattern("planning failed for plan", "plan"))
	assert.Equal(t, "«HTTP 404»", errorgroup.Pattern("HTTP 404", "404"))
	assert.Equal(t, "«customer is blocked»", errorgroup.Pattern("customer is blocked", "customer is blocked"))
}

func TestOwnIDThatIsACommonWordStaysInsideASentence(t *testing.T) {
	const text = "no such host, it is not in a zone"
	for _, id := range []string{"de", "no", "it", "is", "in", "a"} {
		assert.Equal(t, "«"+text+"»", errorgroup.Pattern(text, id), id)
		assert.Equal(t, "«no rates for *: it is late»", errorgroup.Pattern("no rates for "+id+": it is late", id), id)
	}
	assert.Equal(t, "«order * is not a draft»", errorgroup.Pattern("order a is not a draft", "a"))
}

type customer struct{ address, card *string }

func (c customer) addressText() string { return *c.address }
func (c customer) cardText() string    { return *c.card }

func panicOf(f func() string) (text string) {
	defer func() { text = fmt.Sprintf("panic: %v\n%s", recover(), debug.Stack()) }()
	return f()
}

func TestPanicsAreGroupedByTheFunctionThatHasPanicked(t *testing.T) {
	pattern := errorgroup.Pattern(panicOf(customer{}.addressText))
	assert.Regexp(t, `nil pointer dereference \(in errorgroup_test.customer.addressText\)»$`, pattern)
	assert.NotEqual(t, pattern, errorgroup.Pattern(panicOf(customer{}.cardText)))
	assert.Equal(t, pattern, errorgroup.Pattern(panicOf(func() string {
		defer func() { panic(recover()) }()
		return customer{}.addressText()
	})), "by another path, and passed on")
}

func TestFunctionOfAPanicOutlastsItsStack(t *testing.T) {
	const function = "errorgroup_test.customer.addressText"
	var text string
	func() {
		defer func() { text = errorgroup.DescribePanic(recover(), debug.Stack()) }()
		_ = customer{}.addressText()
	}()
	assert.Equal(t, function, errorgroup.PanickingFunction(repeat.ErrorText(text, 200)))
	assert.Equal(t, errorgroup.Pattern(panicOf(customer{}.addressText)), errorgroup.Pattern("panic: "+text), "as an earlier release has stored it")
	assert.Equal(t, "«the handler has panicked (in shop.run.func2)»", errorgroup.Pattern("the handler has panicked in shop.run.func2"))
	assert.Empty(t, errorgroup.PanickingFunction("the cook has panicked in the kitchen."))
}

func TestPanicInOtherCodeAlsoNamesItsCaller(t *testing.T) {
	const start = "boom\ngoroutine 7 [running]:\npanic({0x1, 0x2})\n\t/go/src/runtime/panic.go:1 +0x1\n"
	const caller = "shop/billing.charge(0x1)\n\t/src/shop/billing/charge.go:9 +0x1\n"
	for callee, want := range map[string]string{
		"": "billing.charge",
		"encoding/json.(*encodeState).error(...)\n\t/go/src/encoding/json/encode.go:1\n":          "json.(*encodeState).error, called by billing.charge",
		"example.com/pdf.Render(0x1)\n\t/mod/example.com/pdf@v1.0.0/pdf.go:1\n":                   "pdf.Render, called by billing.charge",
		"github.com/countersign/countersign/flow.Step[...](0x1)\n\t/countersign/flow/step.go:1\n": "flow.Step[...], called by billing.charge",
	} {
		assert.Equal(t, want, errorgroup.PanickingFunction(start+callee+caller))
		assert.Equal(t, want, errorgroup.PanickingFunction("it has panicked in "+want+"; more"))
	}
}

func TestRandomBase64FormsOneGroup(t *testing.T) {
	r := rand.NewChaCha8([32]byte{})
	for n := range 1_000 {
		id := make([]byte, 32+n%32)
		_, _ = r.Read(id)
		text := "HostID: " + base64.StdEncoding.EncodeToString(id) + ", slow down"
		require.Equal(t, "«HostID: *, slow down»", errorgroup.Pattern(text), text)
	}
}

func TestLongErrorKeepsBothEndsWhereverTheStoreHasCutIt(t *testing.T) {
	rows := strings.Repeat("row ", 500)
	pattern := errorgroup.Pattern("send 1 " + rows + "r … ow " + rows + "certificate has expired")
	assert.Regexp(t, `^«send \* row .*….* certificate has expired»$`, pattern)
	assert.Equal(t, pattern, errorgroup.Pattern("send 22 "+rows+"ro … w "+rows+"certificate has expired"))
}

func TestPatternMatchesOnlyItsGroup(t *testing.T) {
	pattern := errorgroup.Pattern("timeout")
	assert.True(t, errorgroup.Matches(pattern, "timeout"))
	assert.False(t, errorgroup.Matches(pattern, "timeout while connecting"))
	assert.False(t, errorgroup.Matches(pattern, "got «timeout» twice"))
	assert.False(t, errorgroup.Matches(pattern, ""))
}

func TestOtherTextMatchesAPartOfTheError(t *testing.T) {
	assert.True(t, errorgroup.Matches("vatnumber", "no field VATNumber"))
	assert.True(t, errorgroup.Matches("order * not", "the order 17 not found"))
	assert.False(t, errorgroup.Matches("order 18", "the order 17 not found"))
}

func TestRandomIDsFormOneGroup(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2_000 {
		at := time.Unix(r.Int64N(1<<32), r.Int64N(1e9)).UTC()
		uuid := fmt.Sprintf("%08x-%04x-%04x-%04x-%012x", r.Uint32(), r.IntN(1<<16), r.IntN(1<<16), r.IntN(1<<16), r.Int64N(1<<48))
		text := fmt.Sprintf("job %s of %08x (%g) at %s took %s on %x:%x::%x", uuid, r.Uint32(), r.NormFloat64(), at.Format(time.RFC1123),
			time.Duration(r.Int64N(1e12)), r.IntN(1<<16), r.IntN(1<<16), r.IntN(1<<16))
		require.Equal(t, "«job * of * (*) at * UTC took * on *»", errorgroup.Pattern(text), text)
	}
}

func FuzzPatternIsShortValidAndFindsItsError(f *testing.F) {
	for _, text := range []string{"order 1", "\xff\x00", " ", "«a»", "«\n»", strings.Repeat("ü語", 300), "a@b ::: -*- id=", `id "\`, "://", "\ngoroutine \npanic(\n(\n\xff("} {
		f.Add(text, "a")
	}
	f.Fuzz(func(t *testing.T, text, id string) {
		if text == "" {
			return
		}
		pattern := errorgroup.Pattern(text, id)
		require.True(t, utf8.ValidString(pattern))
		require.LessOrEqual(t, len(pattern), errorgroup.MaxPatternBytes)
		require.True(t, errorgroup.IsPattern(pattern), pattern)
		require.Equal(t, pattern, errorgroup.Pattern(pattern, id))
		require.True(t, errorgroup.Matches(pattern, text, id))
	})
}

func BenchmarkPatternOfALongError(b *testing.B) {
	text := "mail to ann@example.com: " + strings.Repeat(`row 17 of "order-4711" has no address, `, 100)
	for b.Loop() {
		errorgroup.Pattern(text, "order-4711")
	}
}
