package main

import (
	"encoding/binary"
	"net/http"
	"os"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const twoCallers = `{"callers": [
	{"name": "shop",
	 "token": "` + token + `",
	 "scopes": [{"eventStore": "default"}],
	 "rights": ["record", "work"]},
	{"name": "mailer",
	 "token": ["` + otherToken + `"],
	 "scopes": [{"eventStore": "default", "namespace": "default"}, {"eventStore": "mail", "application": true}],
	 "rights": ["work"]}
]}
`

func inUTF16(order binary.AppendByteOrder, text string) string {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune("\uFEFF" + text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return string(encoded)
}

func TestTokensAreReadAsEditorsSaveThem(t *testing.T) {
	t.Parallel()
	want := map[string]remote.Caller{
		token: {Name: "shop", Scopes: []countersign.Scope{{EventStore: "default"}}, Rights: []remote.Right{remote.Record, remote.Work}},
		otherToken: {
			Name: "mailer", Scopes: []countersign.Scope{countersign.DefaultScope(), countersign.Application("mail")}, Rights: []remote.Right{remote.Work},
		},
	}
	crlf := strings.ReplaceAll(twoCallers, "\n", "\r\n")
	for _, content := range []string{
		twoCallers, crlf, "\uFEFF" + crlf, strings.Join(strings.Fields(twoCallers), ""), strings.ReplaceAll(twoCallers, ": ", " :\n"),
		inUTF16(binary.LittleEndian, crlf), inUTF16(binary.BigEndian, crlf),
	} {
		callers, err := parseTokens([]byte(content))
		require.NoError(t, err)
		assert.Equal(t, want, callers)
	}
}

func TestMistakesInTokensNameTheirLineAndNoToken(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ old, new, want string }{
		{twoCallers, " \n", "the file is empty"},
		{twoCallers, token, "line 1: this is not JSON"},
		{twoCallers, "[]", "line 1: the file must be an object"},
		{twoCallers, `{"` + token + `": {}}`, "line 1: the file has the unknown key (not shown)"},
		{twoCallers, twoCallers + twoCallers, "line 11: this is not JSON"},
		{"\n]}", "", "line 9: this is not JSON"},
		{`["work"]}`, `["work"]},`, "line 10: this is not JSON"},
		{"shop", "sh\xf6p", "not in UTF-8"},
		{`"name": "shop"`, `"Name": "shop"`, `line 2: a caller has the unknown key "Name"`},
		{`"name": "shop"`, `"name": "shop", "name": "x"`, `line 2: a caller has the key "name" twice`},
		{`"shop"`, `""`, "line 2: the name is empty"},
		{`"shop"`, `"` + token + `"`, "line 5: the token is the caller's name"},
		{`"mailer"`, `"shop"`, `line 6: another caller has the name "shop"`},
		{token, "", "line 3: the token has fewer than 16"},
		{token, token + " ", "line 3: the token has a space"},
		{token, "${TOKEN_OF_THE_SHOP}", "line 3: the token has one of { } < >"},
		{token, strings.Repeat(token, 200), "line 3: the token has more than"},
		{`"` + token + `"`, "12345678901234567890", "line 3: the token must be a string"},
		{otherToken, token, "line 7: the token is used twice"},
		{`["` + otherToken + `"]`, "[]", `line 7: "token" is empty`},
		{`"scopes": [{"eventStore": "default"}],`, "", `line 5: a caller lacks the key "scopes"`},
		{`[{"eventStore": "default"}]`, "[]", `line 4: "scopes" is empty`},
		{`[{"eventStore": "default"}]`, "null", `line 4: "scopes" must be a list`},
		{`{"eventStore": "default"}`, "{}", `line 4: a scope lacks the key "eventStore"`},
		{`{"eventStore": "default"}`, `"default"`, "line 4: a scope must be an object"},
		{`{"eventStore": "default"}`, `{"eventStore": "*"}`, "line 4: * is no wildcard"},
		{`"namespace": "default"`, `"tenant": "default"`, `line 8: a scope has the unknown key "tenant"`},
		{`"namespace": "default"`, `"namespace": ""`, "line 8: the namespace is empty"},
		{`"namespace": "default"`, `"namespace": null`, "line 8: the namespace must be a string"},
		{`"application": true`, `"application": true, "namespace": "eu"`, "line 8: a scope has either"},
		{`"record"`, `"write"`, `line 5: the right "write" is unknown`},
		{`"record"`, `"` + token + `"`, "line 5: the right (not shown) is unknown"},
		{`["work"]`, `"work"`, `line 9: "rights" must be a list`},
	} {
		_, err := parseTokens([]byte(strings.Replace(twoCallers, c.old, c.new, 1)))
		if assert.ErrorContains(t, err, c.want) {
			assert.NotContains(t, err.Error(), token[:shortestToken])
		}
	}
}

func TestTokensOfTheReferenceAreValid(t *testing.T) {
	t.Parallel()
	blocks := blocksOf(t, "docs/reference/remote.md", "json")
	file := blocks[len(blocks)-1]
	_, err := parseTokens([]byte(file))
	require.Error(t, err, "a copy must not have tokens that everybody knows")
	file = strings.Replace(strings.Replace(file, "…", token, 1), "…", otherToken, 1)
	callers, err := parseTokens([]byte(file))
	require.NoError(t, err)
	assert.Len(t, callers, 2)
}

func TestFileDecidesWhoMayDoWhat(t *testing.T) {
	t.Parallel()
	const ofEnvironment = "0123456789abcdef-environment"
	file := newPath(t, "tokens.json")
	replaceFile(t, file, `{"callers": []}`)
	assert.Contains(t, refusal(t, withToken, "-tokens", file, "-create", newPath(t, "shop.db")), "there is no caller")

	replaceFile(t, file, twoCallers)
	s := start(t, variables{tokenVariable: ofEnvironment}, "-tokens", file, "-create", newPath(t, "shop.db"))
	s.record(t, "42")
	mailer := s.as(otherToken)
	assert.Equal(t, "mailer", mailer.call(t, "ReadCapabilities", "{}")["caller"])
	assert.Equal(t, http.StatusForbidden, mailer.status(t, "RecordOccurrence", `{"trigger": "send-invoice", "idempotencyId": "1", "payload": {}}`))
	assert.Equal(t, http.StatusForbidden, mailer.status(t, "ClaimOccurrences", `{"worker": "w", "scope": {"eventStore": "default", "namespace": "eu"}}`))
	assert.NotEmpty(t, mailer.claim(t, "w"))
	for _, wrong := range []string{"", ofEnvironment, token + "x"} {
		assert.Equal(t, http.StatusUnauthorized, s.as(wrong).status(t, "ReadCapabilities", "{}"))
	}
	s.stop()
	assert.NotContains(t, s.log.String(), token[:shortestToken])
}

func TestTokensChangeWithoutARestart(t *testing.T) {
	t.Parallel()
	const newToken = "0123456789abcdef-third"
	file := newPath(t, "tokens.json")
	replaceFile(t, file, twoCallers)
	s := start(t, nil, "-tokens", file, "-create", newPath(t, "shop.db"))
	ofShop := s.attend(t, "of-shop")

	replaceFile(t, file, twoCallers[:100])
	s.log.await(t, "this is not JSON")
	require.NoError(t, os.Remove(file))
	s.log.await(t, "no such file")
	s.call(t, "ReadCapabilities", "{}")

	replaceFile(t, file, strings.Replace(twoCallers, otherToken, newToken, 1))
	s.log.await(t, "has read the tokens again")
	assert.Equal(t, http.StatusUnauthorized, s.as(otherToken).status(t, "ReadCapabilities", "{}"))
	assert.Equal(t, "mailer", s.as(newToken).call(t, "ReadCapabilities", "{}")["caller"])
	assert.Empty(t, ofShop, "other callers keep their streams")

	replaceFile(t, file, `{"callers": []}`)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Equal(t, http.StatusUnauthorized, s.status(t, "ReadCapabilities", "{}"))
	}, hang, poll)
	assert.NotContains(t, s.log.String(), token[:shortestToken])
}

func TestOnlyATokensFileGivesTheRightsForFlows(t *testing.T) {
	t.Parallel()
	const flow = `"flow": "checkout", "flowId": "1"`
	file := newPath(t, "tokens.json")
	replaceFile(t, file, strings.Replace(twoCallers, `["work"]`, `["signal-flows", "cancel-flows", "read-flows"]`, 1))
	withFile := start(t, nil, "-tokens", file, "-create", newPath(t, "shop.db"))
	withVariable := start(t, withToken, "-create", newPath(t, "shop.db"))
	for call, request := range map[string]string{
		"SignalFlow":    `{` + flow + `, "signal": "paid", "signalId": "1", "payload": {}}`,
		"CancelFlow":    `{` + flow + `}`,
		"GetFlowStatus": `{` + flow + `}`,
		"GetFlowState":  `{` + flow + `}`,
		"GetFlowResult": `{` + flow + `}`,
	} {
		assert.Equal(t, http.StatusNotFound, withFile.as(otherToken).status(t, call, request), call)
		assert.Equal(t, http.StatusForbidden, withFile.as(token).status(t, call, request), call)
		assert.Equal(t, http.StatusForbidden, withVariable.status(t, call, request), call)
	}
}
