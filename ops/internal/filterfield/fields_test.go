package filterfield_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An example selects some of the shop's jobs by one field.
type example struct {
	filter      ops.Filter
	name, value string   // as an operator types the field
	want        []string // at least two ids, because the console does not group a single error
}

var examples = map[string]example{
	"State":   {ops.Filter{State: "retrying"}, "state", "retrying", []string{"f", "g"}},
	"Name":    {ops.Filter{Name: "bill"}, "name", "bill", []string{"c", "d"}},
	"Tenant":  {ops.Filter{Tenant: "acme"}, "tenant", "acme", []string{"a", "d", "e"}},
	"Trigger": {ops.Filter{Trigger: mailOfAcme}, "trigger", mailOfAcme, []string{"a", "e"}},
	"Error":   {ops.Filter{Error: "refused"}, "error", "refused", []string{"b", "d"}},
	"Since":   {ops.Filter{Since: march(4)}, "since", "2026-03-04", []string{"d", "e"}},
	"Until":   {ops.Filter{Until: march(3)}, "until", "2026-03-03", []string{"a", "b"}},
}

// otherFields select nothing within a list. Kind names the list, and all examples run with it.
var otherFields = []string{"Kind", "Limit", "After", "Newest", "Payloads"}

func TestEachSelectingFieldHasAnExample(t *testing.T) {
	unfiltered := newShop(t).list(ops.Filter{})
	for field := range reflect.TypeFor[ops.Filter]().Fields() {
		if slices.Contains(otherFields, field.Name) {
			continue
		}
		e, hasExample := examples[field.Name]
		require.True(t, hasExample, "add Filter.%s to filterfield.All, and to the examples of this test", field.Name)
		for other, value := range reflect.ValueOf(e.filter).Fields() {
			assert.Equal(t, other.Name == field.Name, !value.IsZero(), "the example must set only %s", field.Name)
		}
		assert.Less(t, len(e.want), len(unfiltered), "the example of %s must leave some jobs out", field.Name)
	}
}

func forEachExample(t *testing.T, test func(*shop, example)) {
	for field, e := range examples {
		e.filter.Kind = countersign.JobSubject
		t.Run(field, func(t *testing.T) { test(newShop(t), e) })
	}
}

func (e example) flag() string { return "-" + e.name + "=" + e.value }

func (e example) link() string {
	return "?page=list&kind=job&" + e.name + "=" + url.QueryEscape(e.value)
}

func TestListObeysEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		assert.ElementsMatch(s, e.want, s.list(e.filter))
		assert.ElementsMatch(s, e.want, jobsIn(s.run("list", "-json", e.flag(), "jobs")))
		assert.ElementsMatch(s, e.want, jobsIn(s.get(e.link())))
	})
}

func TestCountsObeyEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		counts, err := ops.Count(s.Context(), s.db, e.filter)
		require.NoError(s, err)
		assert.Contains(s, counts, ops.StateCount{State: string(e.filter.State), Count: len(e.want)})
		assert.Equal(s, fmt.Sprint(len(e.want)), s.find(s.get(e.link()), countOfCurrentTab)[0])
		if e.filter.State == "" { // the command counts all states, and has no -state
			assert.Regexp(s, fmt.Sprintf(`quarantined +%d\n`, len(e.want)), s.run("counts", e.flag(), "jobs"))
		}

		found, err := ops.GroupErrors(s.Context(), s.db, e.filter)
		require.NoError(s, err)
		grouped := 0
		for _, group := range found.Groups {
			grouped += group.Count
		}
		assert.Equal(s, len(e.want), grouped)
	})
}

func TestBulkCommandObeysEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		s.run("cancel", "-all", "-reason", "obsolete", e.flag())
		assert.ElementsMatch(s, e.want, s.changedJobs())
	})
}

func TestBulkCommandRefusesEachEmptyField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		code, output := s.try("cancel", "-all", "-reason", "obsolete", "-"+e.name, "")
		assert.Equal(s, 2, code, output)
		assert.Empty(s, s.changedJobs())
	})
}

func TestPrintedCommandsObeyEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		for line := range strings.Lines(s.run("errors", "-json", e.flag(), "jobs")) {
			var group struct{ Command string }
			require.NoError(s, json.Unmarshal([]byte(line), &group))
			assert.Contains(s, group.Command, " -"+e.name+" ")
			typed := strings.NewReplacer("WHY", "repaired", "'", "").Replace(group.Command)
			s.run(strings.Fields(typed)[1:]...)
		}
		assert.ElementsMatch(s, e.want, s.changedJobs())
	})
}

func TestBulkButtonsObeyEachField(t *testing.T) {
	for name, label := range map[string]string{"list": `Retry all|Run all now`, "groups": `(?:Retry|Run) th[^<]*`} {
		t.Run(name, func(t *testing.T) {
			forEachExample(t, func(s *shop, e example) {
				for _, link := range s.find(s.get(e.link()), `href="([^"]*)"[^>]*>(?:`+label+`)<`) {
					s.confirm(s.get(link))
				}
				assert.ElementsMatch(s, e.want, s.changedJobs())
			})
		})
	}
}

func TestFormAndPreviewShowEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		list := s.get(e.link())
		assert.Equal(s, []string{e.value}, s.find(list, `name="`+e.name+`" value="([^"]*)"`))
		preview := s.get(s.find(list, `href="([^"]*)"[^>]*>Cancel all<`)[0])
		tags := s.find(preview, `(?s)<p class="tags">(.*?)</p>`)[0]
		assert.Equal(s, 2, strings.Count(tags, `class="tag"`), "the kind and the field: %s", tags)
	})
}

func TestTabsKeepEachField(t *testing.T) {
	forEachExample(t, func(s *shop, e example) {
		currentTab := s.find(s.get(e.link()), `href="([^"]*)" `+countOfCurrentTab)[0]
		assert.ElementsMatch(s, e.want, jobsIn(s.get(currentTab)))
	})
}

// The shop's job kinds stand for all records other than jobs. They have neither an error nor a time.
func TestSearchesApplyToOtherRecordsThanJobs(t *testing.T) {
	s := newShop(t)
	listJobKinds := func(f ops.Filter) []ops.Item {
		f.Kind = countersign.TriggerSubject
		page, err := ops.List(t.Context(), s.db, f)
		require.NoError(t, err)
		return page.Items
	}
	require.NotEmpty(t, listJobKinds(ops.Filter{}))
	for name, e := range examples {
		if filterfield.IsSearch(e.filter) {
			assert.Empty(t, listJobKinds(e.filter), "compare Filter.%s in list.MatchesItem", name)
		}
	}
}

// A mistyped value that counted as no value would widen a bulk action.
func TestMistypedValueOfEachFieldIsRefused(t *testing.T) {
	for field := range reflect.TypeFor[ops.Filter]().Fields() {
		e, hasExample := examples[field.Name]
		if !hasExample || field.Type.Kind() == reflect.String {
			continue
		}
		e.value = "mistyped"
		t.Run(field.Name, func(t *testing.T) {
			s := newShop(t)
			code, output := s.try("cancel", "-all", "-reason", "obsolete", e.flag())
			assert.Equal(t, 2, code, output)
			assert.Empty(t, s.changedJobs())

			res := s.serve(http.MethodGet, e.link(), nil)
			require.Equal(t, http.StatusBadRequest, res.Code, "Parse must return a MalformedError")
			s.find(res.Body.String(), `(The filter “`+e.name+`”)`)
		})
	}
}

func TestEachDeclarationIsComplete(t *testing.T) {
	for _, field := range filterfield.All {
		assert.NotEmpty(t, field.Help, "%s needs a Help", field.Name)
		assert.Empty(t, field.Format(ops.Filter{}, time.RFC3339), "Format must leave out an unset %s", field.Name)
		if field.IsSearch {
			assert.NotEmpty(t, field.TagPrefix, "%s needs a TagPrefix, or a preview shows its bare value", field.Name)
		}
	}
}
