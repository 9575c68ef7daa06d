package storetest

import (
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
)

// A resultScript makes methods return every field of their results and errors with a value that a
// store could damage. A pair compares them. TestEveryDamageIsNoticed says what the scripts leave out.
// The pair drops the calls whose methods the backend lacks, so a script needs only the interfaces that it is about.
type resultScript struct {
	name  string
	needs []Need
	run   func(p *pair)

	// isHeavy says that the script runs once. Others run again, with each call in a transaction.
	isHeavy bool
}

var resultScripts = []resultScript{
	{name: "owners", needs: []Need{NeedOwners}, run: compareOwners},
	{name: "closed_owners", needs: []Need{NeedOwners, anyOf(NeedClosing, NeedProjections, NeedRetention)}, run: compareClosedOwners},
	{name: "effects", needs: []Need{NeedOwners, NeedOutbox}, run: compareEffects},
	{name: "messages", needs: []Need{NeedOutbox, needSender}, run: compareMessages},
	{name: "events", needs: []Need{NeedEvents}, run: compareEvents},
	{name: "receipts", needs: []Need{NeedReceipts}, run: compareReceipts},
	{name: "personal_data", needs: []Need{NeedEvents, NeedReceipts}, run: comparePersonalData},
	{name: "observers", needs: []Need{NeedObservers}, run: compareObservers},
	{name: "jobs", needs: []Need{NeedJobs}, run: compareJobs},
	{name: "flows", needs: []Need{NeedJobs, NeedFlows}, run: compareFlows, isHeavy: true},
	{name: "schedules", needs: []Need{anyOf(NeedSchedules, needTriggers)}, run: compareSchedules},
	{name: "evidence", needs: []Need{NeedLedger}, run: compareLedger},
	{name: "answers", needs: []Need{anyOf(NeedAnswers, needActs, needKeyStore)}, run: compareAnswers},
	{name: "largest_payloads", needs: []Need{NeedOwners}, run: compareLargestPayloads, isHeavy: true},
	{name: "largest_json", needs: []Need{anyOf(NeedEvents, NeedJobs, NeedAnswers)}, run: compareLargestJSON, isHeavy: true},
	{name: "long_lists", needs: []Need{anyOf(NeedOwners, NeedReceipts, needTriggers, NeedLedger, needActs, NeedAnswers)}, run: compareLongLists, isHeavy: true},
	{name: "large_pages", needs: []Need{anyOf(NeedOwners, NeedEvents, NeedObservers, NeedQueues)}, run: compareLargePages, isHeavy: true},
	{name: "owner_pages", needs: []Need{NeedOwners}, run: compareOwnerPages, isHeavy: true},
	{name: "event_pages", needs: []Need{NeedEvents}, run: compareEventPages, isHeavy: true},
	{name: "partition_pages", needs: []Need{NeedEvents, NeedObservers}, run: comparePartitionPages, isHeavy: true},
	{name: "job_pages", needs: []Need{NeedQueues}, run: compareJobPages, isHeavy: true},
	{name: "ledger_pages", needs: []Need{NeedLedger}, run: compareLedgerPages, isHeavy: true},
	{name: "time_ranges", needs: []Need{anyOf(NeedQueues, needActs)}, run: compareTimeRanges, isHeavy: true},
	{name: "deadlines", needs: []Need{anyOf(NeedJobs, NeedOutbox, NeedRetention)}, run: compareDeadlines},
}

func resultCases() []Case {
	var all []Case
	for _, s := range resultScripts {
		all = append(all, Case{Group: "results", Name: s.name, Needs: s.needs, Run: func(t T, h Harness) { s.eachPair(t, h, s.run) }})
	}
	return all
}

// eachPair calls run with the pairs that together take all routes.
func (s resultScript) eachPair(t T, h Harness, run func(p *pair)) {
	if s.isHeavy {
		run(newPair(t, h, onHandle, onHandle, inTransaction))
		return
	}
	direct := newPair(t, h, onHandle, onHandle, onOtherHandle)
	run(direct)
	if direct.met[NeedTransactions] {
		run(newPair(t, h, inTransaction, inTransaction))
	}
}

// The values that all scripts use.
var (
	scriptStart    = time.Date(2040, 1, 2, 3, 4, 5, 6_000, time.UTC) // its seconds need more than 31 bits
	scriptCause    = countersign.NewSubject(countersign.MessageSubject, "handler", randomLetters(400))
	scriptOperator = longName("operator")
	scriptReason   = longText("reason", durable.MaxReasonBytes)
	scriptSpace    = countersign.Namespace{EventStore: longName("shop"), Name: longName("eu")}
)

// inexact is the least integer that a float64 can't hold.
const inexact = 1<<53 + 1

// oddKey is in each result of oddObject.
const oddKey = "$odd.key"

// oddSchema returns a schema that allows everything, and has an oddObject where no registration warns about it.
func oddSchema(size int) []byte {
	const head, tail = ` {"default" : `, "}\n"
	return []byte(head + string(oddObject("schema", size-len(head)-len(tail))) + tail)
}

// oddObject returns a JSON object that changes if a store compacts it, sorts its keys, or encodes
// its strings or numbers again. It is padded to size bytes.
func oddObject(label string, size int) []byte {
	head := fmt.Sprintf(" {\"z\" : %q,\r\n\t%q: [1.0, 1E2, \"<\\u00e9\\/\u00e9\"], \"a\":\"", label, oddKey)
	const tail = "\" }\n"
	return []byte(head + strings.Repeat("x", max(0, size-len(head)-len(tail))) + tail)
}

func oddPayload(label string, size int) durable.Payload {
	return durable.Payload{SchemaVersion: durable.MaxVersion, CodecVersion: durable.MaxVersion - 1, Bytes: oddObject(label, size)}
}

func binaryPayload() durable.Payload { return payload(string(everyByte())) }
