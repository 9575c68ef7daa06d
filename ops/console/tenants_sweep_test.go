package console_test

import (
	"cmp"
	"encoding/json"
	"errors"
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// pagesOfAllTenants are the entrances that lead to no record of a tenant: see [console.Entrances]. The sweep must try
// each other one on a record of the hidden tenant.
var pagesOfAllTenants = []string{"GET processes", "GET storage"}

var superuser = console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayErase: true, MayChangeLimits: true}

// The sweep collects every link and form of the whole console and of the limited one, before anything is changed.
// Then it sends them all to the limited console. No answer may have a marker of the hidden tenant that the request
// did not bring, and all records with such a marker must stay as they were.
func TestLimitedConsoleLeavesOtherTenantsAlone(t *testing.T) {
	tier.Slow(t)
	m := newMarket(t)
	before := m.snapshot(t)
	limited := tenantClient(t, m.db, shownTenant)
	visits := explore(clientOf(t, m.db, superuser), m.starts(), nil, func(visit, page) {})
	inspect := func(v visit, answer page) {
		assert.NotContains(t, []int{http.StatusInternalServerError, http.StatusServiceUnavailable}, answer.status, v.link)
		assert.Empty(t, v.newMarkers(answer), "%s %s", v.method(), v.link)
	}
	visits = append(visits, explore(limited, nil, visits, inspect)...)
	require.Equal(t, before, m.snapshot(t), "a link or a preview has changed a record")

	// Erasures are last, because they leave nothing for the other forms to change.
	forms := slices.DeleteFunc(slices.Clone(visits), func(v visit) bool { return !v.isChange() })
	for _, isErasure := range []bool{false, true} {
		for _, form := range forms {
			if strings.HasPrefix(form.query().Get("page"), "erase") != isErasure {
				continue
			}
			answer := form.send(limited)
			assert.NotEqual(t, http.StatusBadRequest, answer.status, "the sweep can't fill in %s", form.link)
			inspect(form, answer)
		}
	}
	t.Logf("%d links and previews, %d forms", len(visits)-len(forms), len(forms))

	assert.Equal(t, before, m.snapshot(t))
	assert.Empty(t, m.missedEntrances(visits), "give the market a record that leads there, or add these to pagesOfAllTenants")
}

// missedEntrances returns the pages and actions that no visit has tried on a hidden record.
func (m *market) missedEntrances(visits []visit) []string {
	isCovered := map[string]bool{}
	for _, entrance := range pagesOfAllTenants {
		isCovered[entrance] = true
	}
	hidden := slices.Concat(slices.Collect(maps.Values(m.subjects))...)
	for _, v := range visits {
		request := v.text()
		hasSubject := slices.ContainsFunc(hidden, func(s countersign.Subject) bool { return strings.Contains(request, string(s)) })
		if !v.leadsToHidden && !hasSubject && !strings.Contains(request, hiddenTenant+"-") {
			continue
		}
		page := cmp.Or(v.query().Get("page"), "overview")
		if v.form == nil {
			isCovered["GET "+page] = true
		} else if v.isChange() {
			isCovered["POST "+page] = true
			isCovered[page+" "+v.query().Get("action")] = true
		}
	}
	return slices.DeleteFunc(console.Entrances(), func(entrance string) bool { return isCovered[entrance] })
}

// starts returns the addresses to which no link leads: the hidden tenant's records, and what an operator can type.
func (m *market) starts() []visit {
	links := []string{"?page=overview", "?page=erase-subject&check=yes&name=" + hiddenTenant + "-private-person"}
	texts := slices.Concat(m.names, []string{hiddenTenant, "countersign:"})
	for _, class := range slices.Sorted(maps.Keys(m.subjects)) {
		for _, subject := range m.subjects[class] {
			links = append(links, "?page=story&subject="+url.QueryEscape(string(subject)))
			texts = append(texts, string(subject))
		}
	}
	for _, text := range texts {
		links = append(links, "?page=search&q="+url.QueryEscape(text))
	}
	for _, subject := range m.subjects[private] {
		if id, isJob := strings.CutPrefix(string(subject), "job/"); isJob {
			links = append(links, "?page=erase&id="+id)
		}
	}
	links = append(links,
		"?page=erase&id="+strings.TrimPrefix(string(m.subjects["untenanted"][0]), "job/"),
		"?page=named-limits&subject=limit/default/provider&key="+hiddenTenant+"-private-key-retrying",
	)
	var visits []visit
	for _, link := range links {
		visits = append(visits, visit{link: link})
	}
	return visits
}

// snapshot returns all that the store says about the hidden tenant's records, by class and subject.
func (m *market) snapshot(t *testing.T) map[string]map[countersign.Subject]string {
	t.Helper()
	all := map[string]map[countersign.Subject]string{}
	add := func(class string, subject countersign.Subject, value any) {
		text, err := json.Marshal(value)
		require.NoError(t, err)
		if all[class] == nil {
			all[class] = map[countersign.Subject]string{}
		}
		all[class][subject] = string(text)
	}
	for class, subjects := range m.subjects {
		for _, subject := range subjects {
			story, err := ops.Show(t.Context(), m.db, subject, ops.ShowOptions{Payloads: true})
			if _, isGone := errors.AsType[*ops.UnknownSubjectError](err); isGone {
				continue
			}
			require.NoError(t, err)
			// Only the record's own entries count, because other records come and go in its story.
			own := slices.DeleteFunc(story.Entries, func(e ops.Entry) bool { return e.Subject != subject })
			add(class, subject, []any{story.Items[0].State, story.Items[0].Seen, story.Items[0].Error, own})
		}
	}
	kinds, err := ops.ReadLimits(t.Context(), m.db, ops.Filter{Tenant: hiddenTenant})
	require.NoError(t, err)
	add(private, "limits of job kinds", kinds)
	key, err := ops.ReadNamedLimits(t.Context(), m.db, "limit/default/provider/"+hiddenTenant+"-private-key-retrying")
	require.NoError(t, err)
	add(private, "named limit", key[0].Keys)
	return all
}

// A visit is a link, or a form that is filled in.
type visit struct {
	link string
	form url.Values // nil for a link

	leadsToHidden bool // the answer to it has had a marker of the hidden tenant
}

func (v visit) query() url.Values {
	query, _ := url.ParseQuery(strings.TrimPrefix(v.link, "?"))
	return query
}

func (v visit) method() string {
	if v.form == nil {
		return http.MethodGet
	}
	return http.MethodPost
}

// isChange is false for a link, and for the form of a list, which only leads to a preview.
func (v visit) isChange() bool { return v.form != nil && !v.form.Has("pick") }

func (v visit) send(c client) page {
	return c.send(v.method(), v.link, v.form, http.Header{"Sec-Fetch-Site": {"same-origin"}})
}

// text returns all that a request says, without its encodings.
func (v visit) text() string {
	var progress json.RawMessage
	_ = console.DecodeField(v.form.Get("progress"), &progress) // most visits have none
	return unescape(v.link + " " + v.form.Encode() + " " + string(progress))
}

// unescape leaves the subjects in a URL as the library writes them.
var unescape = strings.NewReplacer("%252F", "%2F", "%2F", "/", "%3A", ":").Replace

var markerPattern = regexp.MustCompile(hiddenTenant + `[\w-]*`)

// newMarkers returns the markers of an answer that are not just quoted from its request.
func (v visit) newMarkers(answer page) []string {
	sent := markerPattern.FindAllString(v.text(), -1)
	shown := answer.html + " " + answer.header.Get("Location")
	for _, form := range formsOf(answer) {
		shown += " " + form.text()
	}
	markers := slices.Compact(slices.Sorted(slices.Values(markerPattern.FindAllString(shown, -1))))
	return slices.DeleteFunc(markers, func(marker string) bool {
		// A page can shorten a marker.
		return slices.ContainsFunc(sent, func(other string) bool { return strings.HasPrefix(other, marker) })
	})
}

// explore makes some visits, and follows all links and previews from there. It changes nothing, and returns all visits
// that are not among the known ones, including the forms that it has not sent.
func explore(c client, starts, known []visit, inspect func(visit, page)) []visit {
	all := slices.Concat(known, starts)
	isQueued := map[string]bool{}
	for _, v := range all {
		isQueued[v.key()] = true
	}
	for i := 0; i < len(all); i++ {
		if all[i].isChange() {
			continue
		}
		answer := all[i].send(c)
		inspect(all[i], answer)
		all[i].leadsToHidden = strings.Contains(answer.html, hiddenTenant+"-")
		if isDeadEnd(all[i], answer) {
			continue
		}
		for _, next := range slices.Concat(linksOf(answer), formsOf(answer)) {
			if !isQueued[next.key()] {
				isQueued[next.key()] = true
				all = append(all, next)
			}
		}
	}
	return all[len(known):]
}

// isDeadEnd reports whether a page is a list whose links only combine its filter with other ones: an empty list with a
// filter, or a list with more than a kind, a state and one other field.
func isDeadEnd(v visit, answer page) bool {
	query := v.query()
	isList := query.Get("page") == "list"
	query.Del("page")
	query.Del("kind")
	if !strings.Contains(answer.html, "<tr data-row") {
		return isList && len(query) > 0
	}
	query.Del("state")
	return isList && len(query) > 1
}

// key is the same for visits that the sweep makes only once. Many filters lead to the same bulk action on the same
// records, and the tokens of forms are random.
func (v visit) key() string {
	query := v.query()
	if v.form != nil && query.Get("page") == "bulk" {
		query = url.Values{"action": query["action"], "kind": query["kind"]}
	}
	form := maps.Clone(v.form)
	form.Del("token")
	return v.method() + query.Encode() + " " + form.Encode()
}

func linksOf(p page) (links []visit) {
	for _, a := range anchorPattern.FindAllStringSubmatch(p.html, -1) {
		if link, _, _ := strings.Cut(html.UnescapeString(a[1]), "#"); strings.HasPrefix(link, "?") {
			links = append(links, visit{link: link})
		}
	}
	return links
}

var (
	controlPattern   = regexp.MustCompile(`<(input|textarea|button)\b([^>]*)>|<(select)\b([^>]*>\s*<option[^>]*)>`)
	attributePattern = regexp.MustCompile(`\b(name|type|value)="([^"]*)"`)

	// typed is what an operator enters into the fields that are not hidden.
	typed = map[string]string{"reason": "ticket 17", "evidence": `"found"`, "value": `"typed"`, "signal": "paid", "concurrency": "7"}
)

// formsOf returns the forms of a page that are posted, with each box ticked. A form is there once for each button.
func formsOf(p page) (forms []visit) {
	for _, form := range formPattern.FindAllStringSubmatch(p.html, -1) {
		fields := url.Values{}
		var buttons []map[string]string
		for _, control := range controlPattern.FindAllStringSubmatch(form[2], -1) {
			attributes := map[string]string{}
			for _, a := range attributePattern.FindAllStringSubmatch(control[2]+control[4], -1) {
				attributes[a[1]] = html.UnescapeString(a[2])
			}
			name := attributes["name"]
			switch {
			case strings.Contains(control[2], " disabled"):
			case control[1] == "button":
				buttons = append(buttons, attributes)
			case attributes["type"] == "":
				fields.Add(name, cmp.Or(typed[name], attributes["value"]))
			default:
				fields.Add(name, attributes["value"])
			}
		}
		for _, button := range buttons {
			pressed := maps.Clone(fields)
			if button["name"] != "" {
				pressed.Set(button["name"], button["value"])
			}
			forms = append(forms, visit{link: html.UnescapeString(form[1]), form: pressed})
		}
	}
	return forms
}
