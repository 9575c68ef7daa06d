package simulation

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/ruleout"
)

// A rule is a promise of named limits, with the place in the source that keeps it. Locks are not among them, because the transactions
// of this simulation never overlap: the case limits/racing_claims_share_the_places is for those.
type rule ruleout.Rule

const (
	claimRules   = "occurrence/rules/claim.go"
	engineFolder = "store/engine/internal/"
	limitsFolder = engineFolder + "limits/"
)

var rules = []rule{
	// No limit is exceeded.
	{"a job needs room in its limits", claimRules, "!slices.ContainsFunc(l.Limits, isUsedUp)", "(OUT || $0)"},
	{"a job needs room in its key", claimRules, "!slices.ContainsFunc(l.KeyLimits[limitKey], isUsedUp)", "(OUT || $0)"},
	{"each job of a claim uses up room", claimRules, "c.Lane.takeNamed(c.Candidate)", "if !OUT { $0 }"},
	{"a claim stores its places", limitsFolder + "take.go", "u.places = append(u.places, Place{queueKey, leased.Number, leased.Epoch})", "if !OUT { $0 }"},
	{"a claim takes tokens", limitsFolder + "take.go", "u.Row.RateAt = u.bucket().Take(1, now)", "if !OUT { $0 }"},
	{"a lease is voided when its place is taken", claimRules, "func Void(i Item) Item {", "$0 if OUT { return i };"},
	{"a cancelled job keeps its place while it runs", limitsFolder + "places.go", "mayStillRun := ", "$0!OUT && "},
	{"the queue is the key of a job without one", limitsFolder + "keys.go",
		"return Key{limit.Name, cmp.Or(limitKey, queue.Namespace)}", "if OUT { return Key{limit.Name, limitKey} }; $0"},
	{"a compensation has the limits of its job", limitsFolder + "keys.go", "func KindOf(trigger string) string {", "$0 if OUT { return trigger };"},
	{"a compensation has the key of its job", engineFolder + "jobqueue/giveup.go", "record.LimitKey = f.LimitKey", "if !OUT { $0 }"},

	// Pauses.
	{"no job begins during a pause", limitsFolder + "use.go", "if !u.PausedUntil(now).IsZero()", "$0 && !OUT"},
	{"a shorter delay does not shorten a pause", limitsFolder + "pause.go", "if !until.After(u.PausedUntil(now))", "$0 && !OUT"},

	// Deployments and overrides.
	{"stored limits bind a claim that brings none", engineFolder + "claims/lease/named.go",
		"return c.book.FindTriggers(names)", "if OUT && c.request.Limits == nil { names = nil }; $0"},
	{"a new worker stores its limits", limitsFolder + "definitions.go", "return isNew ||", "return isNew && !OUT ||"},
	{"an old worker obeys the stored limits", limitsFolder + "definitions.go", "isKnown := ", "$0!OUT && "},
	{"a limit counts the jobs that were running before it", limitsFolder + "definitions.go", "return p, running.givePlaces(", "if OUT { return p, nil }; $0"},
	{"a key has its configured values", engineFolder + "schema/limits.go", "configured := DecodeLimitValues(r.Configured)", `if OUT { r.Configured = "" }; $0`},
	{"an override of a limit holds", engineFolder + "schema/limits.go", "return DecodeLimitValues(r.Override).Over(r.LimitOptions)", `if OUT { r.Override = "" }; $0`},
	{"an override of a key holds", engineFolder + "schema/limits.go", "return DecodeLimitValues(r.Override).Over(configured)", `if OUT { r.Override = "" }; $0`},
	{"an override survives a deployment", limitsFolder + "definitions.go", "p.limits = append(p.limits, ", `if OUT { row.Override = "" }; $0`},

	// Every job that could start does start.
	{"a settled job leaves its place", limitsFolder + "use.go", "case until.IsZero():", "$0 if OUT { u.places = append(u.places, p) };"},
	{"a crash leaves no place taken", limitsFolder + "use.go", "case until.After(now):", "case OUT || until.After(now):"},
	{"other processes learn of a free place", engineFolder + "jobs/settle.go", "freesPlaces := ", "$0!OUT && "},

	// No due job starves.
	{"a postponed job goes to the back", "occurrence/rules/settle.go", "i.IsRequeued = true", "i.IsRequeued = !OUT"},
	{"a claim ranks a returning job by its due time", engineFolder + "claims/lease/candidates.go", "candidate.Rank = row.RequeuedRank()", "if !OUT { $0 }"},
	{"a claim looks behind the returning jobs of a key", engineFolder + "claims/lease/slotorder.go", "return len(w.jobs) < size ||", "$0 OUT ||"},
	{"kinds with the same limits are served round-robin", engineFolder + "claims/search/duelist.go", `if q.key.limits == ""`, "$0 || OUT"},
	{"kinds with one limit in common are served round-robin", engineFolder + "claims/search/lines.go", `return l.limits != ""`, "$0 && !OUT"},
	{"a kind that was served goes to the back", engineFolder + "claims/lease/turns.go", "t.Turn = c.lastTurn", "if !OUT { $0 }"},
}

func withoutRules() ruleout.Simulation {
	s := ruleout.Simulation{ModuleRoot: "../../../..", Flags: []string{"-limits", "-seeds=32000"}}
	for _, r := range rules {
		s.Rules = append(s.Rules, ruleout.Rule(r))
	}
	return s
}

// Whoever moves a rule in the library learns of it at once, and not only in make thorough.
func TestRulesAreInTheSource(t *testing.T) { withoutRules().CheckSource(t) }

// The simulation fails without each of the rules.
func TestMissingRulesAreFound(t *testing.T) { withoutRules().FindEach(t) }
