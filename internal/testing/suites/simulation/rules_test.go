package simulation

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/ruleout"
)

// A rule is a promise of the library, with a seed that fails without it, and the place in the source that keeps it.
type rule ruleout.Rule

const (
	claimRules   = "occurrence/rules/claim.go"
	engineFolder = "store/engine/internal/"
	limitsFolder = engineFolder + "limits/"
)

// guards keep an order from being charged twice.
var guards = []rule{
	{132, "a 429 after a timeout leaves the doubt", "ack/gate_attempt.go",
		"case runner.IsNotDone(err) && !t.record.Doubtful:", "case runner.IsNotDone(err) && (OUT || !t.record.Doubtful):"},
	{0, "", "ack/rules/rules.go", "if r.Doubtful && !isHandedOver(r)", "$0 && !OUT"},
	{22, "a rejected publication stays handed over", "ack/rules/rules.go", `return r.Handoff != "" && r.Terms.Effect == ack.LocalWithOutbox`, "$0 && !OUT"},
	{44, "a raised horizon brings no pruned message back", "ack/rules/retention.go",
		"if !prunedThrough.IsZero() && !req.PublishedAt.After(prunedThrough)", "$0 && !OUT"},
	{132, "once.Do notes a message that is sent again", engineFolder + "answers/answers.go", "return extendRetention(ctx, tx, row, key)", "if OUT { return nil }; $0"},
	{22, "the id of an undated message stays", engineFolder + "prune/answers.go", "if row.KeepsID", "$0 && !OUT"},
	{66, "an owner notes a message that is sent again", "durable/rules/rules.go", "record.PublishedAt = published", "if !OUT { $0 }"},
}

// limitRules are the promises of named limits. Locks are not among them, because the transactions of this simulation never overlap:
// the case limits/racing_claims_share_the_places is for those.
var limitRules = []rule{
	// No limit is exceeded.
	{7, "a job needs room in its limits", claimRules, "!slices.ContainsFunc(l.Limits, isUsedUp)", "(OUT || $0)"},
	{7, "a job needs room in its key", claimRules, "!slices.ContainsFunc(l.KeyLimits[limitKey], isUsedUp)", "(OUT || $0)"},
	{7, "each job of a claim uses up room", claimRules, "c.Lane.takeNamed(c.Candidate)", "if !OUT { $0 }"},
	{7, "a claim stores its places", limitsFolder + "take.go", "u.places = append(u.places, Place{queueKey, leased.Number, leased.Epoch})", "if !OUT { $0 }"},
	{7, "a claim takes tokens", limitsFolder + "take.go", "u.Row.RateAt = u.bucket().Take(1, now)", "if !OUT { $0 }"},
	{999, "a lease is voided when its place is taken", claimRules, "func Void(i Item) Item {", "$0 if OUT { return i };"},
	{103, "a cancelled job keeps its place while it runs", limitsFolder + "use.go", "mayStillRun := ", "$0!OUT && "},
	{71, "the queue is the key of a job without one", limitsFolder + "keys.go",
		"return Key{limit.Name, cmp.Or(limitKey, queue.Namespace)}", "if OUT { return Key{limit.Name, limitKey} }; $0"},
	{7, "a compensation has the limits of its job", limitsFolder + "keys.go", "func KindOf(trigger string) string {", "$0 if OUT { return trigger };"},
	{7, "a compensation has the key of its job", engineFolder + "jobqueue/giveup.go", "record.LimitKey = f.LimitKey", "if !OUT { $0 }"},

	// Pauses.
	{7, "no job begins during a pause", limitsFolder + "use.go", "if !u.PausedUntil(now).IsZero()", "$0 && !OUT"},
	{263, "a shorter delay does not shorten a pause", limitsFolder + "pause.go", "if !until.After(u.PausedUntil(now))", "$0 && !OUT"},

	// Deployments and overrides.
	{103, "stored limits bind a claim that brings none", engineFolder + "claims/lease/candidates.go",
		"return c.book.FindTriggers(names)", "if OUT && c.request.Limits == nil { names = nil }; $0"},
	{167, "a new worker stores its limits", limitsFolder + "definitions.go", "return isNew ||", "return isNew && !OUT ||"},
	{519, "an old worker obeys the stored limits", limitsFolder + "definitions.go", "isKnown := ", "$0!OUT && "},
	{3783, "a limit counts the jobs that were running before it", limitsFolder + "definitions.go", "return p, running.givePlaces(", "if OUT { return p, nil }; $0"},
	{199, "a key has its configured values", engineFolder + "schema/limits.go", "configured := DecodeLimitValues(r.Configured)", `if OUT { r.Configured = "" }; $0`},
	{7, "an override of a limit holds", engineFolder + "schema/limits.go", "return DecodeLimitValues(r.Override).Over(r.LimitOptions)", `if OUT { r.Override = "" }; $0`},
	{7, "an override of a key holds", engineFolder + "schema/limits.go", "return DecodeLimitValues(r.Override).Over(configured)", `if OUT { r.Override = "" }; $0`},
	{103, "an override survives a deployment", limitsFolder + "definitions.go", "p.limits = append(p.limits, ", `if OUT { row.Override = "" }; $0`},

	// Every job that could start does start.
	{7, "a settled job leaves its place", limitsFolder + "use.go", "case until.IsZero():", "$0 if OUT { u.places = append(u.places, p) };"},
	{103, "a crash leaves no place taken", limitsFolder + "use.go", "case until.After(now):", "case OUT || until.After(now):"},
	{71, "other processes learn of a free place", engineFolder + "jobs/settle.go", "freesLimitSlot := ", "$0!OUT && "},

	// No due job starves.
	{7, "a postponed job goes to the back", "occurrence/rules/settle.go", "i.IsRequeued = true", "i.IsRequeued = !OUT"},
	{7, "a claim ranks a returning job by its due time", engineFolder + "claims/lease/candidates.go", "candidate.Rank = row.RequeuedRank()", "if !OUT { $0 }"},
	{135, "a claim looks behind the returning jobs of a key", engineFolder + "claims/lease/requeued.go", "return len(w.jobs) < size ||", "$0 OUT ||"},
	{39, "kinds with the same limits are served round-robin", engineFolder + "claims/search/duelist.go", `if q.key.limits == ""`, "$0 || OUT"},
	{167, "kinds with one limit in common are served round-robin", engineFolder + "claims/search/duelist.go", `return l.limits != ""`, "$0 && !OUT"},
	{39, "a kind that was served goes to the back", engineFolder + "claims/lease/turns.go", "k.Turn = c.lastTurn", "if !OUT { $0 }"},
}

func withoutRules() ruleout.Simulation {
	return ruleout.Simulation{ModuleRoot: "../../../..", Groups: []ruleout.Group{
		{Rules: ruleout.Rules(guards), LastSeed: 2000, Failure: "was charged twice"},
		{Rules: ruleout.Rules(limitRules), LastSeed: 32_000, Flags: []string{"-limits"}},
	}}
}

// Whoever moves a rule in the library learns of it at once, and not only in make thorough.
func TestRulesAreInTheSource(t *testing.T) { withoutRules().CheckSource(t) }

// The simulation fails without each of the rules.
func TestMissingRulesAreFound(t *testing.T) { withoutRules().FindEach(t) }
