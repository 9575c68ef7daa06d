package brokertest

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

const fakeLease = time.Second

// faults are those of a fakeBroker, with the case that must find each, and a part of its report.
var faults = []struct {
	fault, foundBy string
	lease          time.Duration
	report         string
}{
	{"newest first", "messages_come_in_their_order", fakeLease, "got the delivery"},
	{"no delay", "what_is_given_back_comes_again", fakeLease, "came again after"},
	{"acknowledgments are not sent", "what_is_acknowledged_does_not_come_again", fakeLease, "came again"},
	{"rejected messages come again", "what_is_rejected_does_not_come_again", fakeLease, "got the delivery"},
	{"stop is no error", "receiving_ends_with_its_context", fakeLease, "without an error"},
	{"prefetched messages are dropped", "gate_stops_with_work_in_flight", 0, "the gate ended"},
	{"no second delivery", "unanswered_message_comes_again", fakeLease, "got no delivery"},
	{"acknowledgments are not sent", "late_acknowledgment_harms_nobody", fakeLease, "came again"},
	{"no extension", "extended_message_stays", fakeLease, "an extended message came again"},
	{"acknowledgment covers all before it", "acknowledgment_covers_only_its_message", fakeLease, "got no delivery"},
	{"idle is an error", "idle_queue_is_no_error", fakeLease, "no heartbeat"},
	{"closed client is idle", "closed_source_ends_its_consumer", fakeLease, "want the consumer ended"},
	{"no key is made up", "message_without_key_is_not_dropped", fakeLease, "but not handled"},
	{"payload is the key", "message_without_key_is_not_dropped", fakeLease, "but not handled"},
	{"message without a key is refused and dropped", "message_without_key_is_not_dropped", fakeLease, "did not find it"},
	{"position is unique", "messages_of_a_recreated_queue_are_new", fakeLease, "was not handled"},
	{"version is lost", "schema_version_is_kept", fakeLease, "got the schema version 0"},
	{"limit is hidden", "last_delivery_is_marked", fakeLease, "got the DeliveryLimit 0"},
	{"payload is trimmed", "foreign_payloads_stay_as_they_are", fakeLease, "has arrived as"},
	{"outage is the end", "consumer_outlasts_a_restart", fakeLease, "the consumer has ended"},
	{"no reconnect", "consumer_outlasts_a_restart", fakeLease, "handled were"},
	{"deleted queue is idle", "consumer_notices_a_recreated_queue", fakeLease, "handled were"},
	{"late close is idle", "consumer_notices_a_closed_client", fakeLease, "has not noticed"},
	{"limit is hidden", "outage_of_the_database_loses_nothing", fakeLease, "handled were"},
	{"limit is hidden", "outage_of_the_database_loses_nothing", 0, "handled were"},
	{"no deadline", "slow_handler_keeps_its_message", fakeLease, "while its handler ran"},
	{"prefetched messages are dropped", "stop_leaves_prefetched_messages_to_others", 0, "handled were"},
	{"prefetched messages are kept", "stop_leaves_prefetched_messages_to_others", 0, "handled were"},
	{"acknowledgments are not sent", "stop_leaves_prefetched_messages_to_others", 0, "the broker still has"},
	{"stop is for ever", "stop_leaves_prefetched_messages_to_others", 0, "handled were"},
	{"stop commits all that was received", "stop_leaves_unanswered_messages_to_others", 0, "did not come again"},
	{"acknowledgment covers all before it", "stop_leaves_unanswered_messages_to_others", 0, "did not come again"},
	{"acknowledgments are not sent", "batches_handle_each_message_once", 0, "the broker still has"},
	{"rejected messages are dropped", "rejected_message_is_recorded_and_kept", fakeLease, "is not at the dead-letter destination"},
	{"dead letter loses its headers", "rejected_message_is_recorded_and_kept", fakeLease, "the dead letter has the key"},
	{"dead letter is text", "rejected_foreign_message_is_kept", fakeLease, "has the payload"},
	{"rejected messages are dropped", "message_stays_without_its_dead_letter", fakeLease, "has not taken it"},
	{"acknowledged before its dead letter", "message_stays_without_its_dead_letter", fakeLease, "got no delivery"},
	{"destination is claimed", "rejected_message_is_kept_in_the_store", fakeLease, "the store has the dead letters"},
	{"letter is not decoded", "replayed_letter_is_the_same_message", fakeLease, "decoded with the Payload"},
	{"letter loses its headers", "replayed_letter_is_the_same_message", fakeLease, "the replayed message is"},
	{"order key is lost", "messages_of_a_key_keep_their_order_through_a_failure", fakeLease, "succeeded have"},
	{"deliveries are counted for the whole queue", "failing_message_uses_no_delivery_of_its_neighbour", fakeLease, "succeeded have"},
	{"nothing is described", "sent_message_keeps_its_kind_and_key", fakeLease, `has the Kind ""`},
	{"subject is the kind", "sent_message_keeps_its_kind_and_key", fakeLease, `has the Kind "orders"`},
	{"order key is trimmed", "sent_message_keeps_its_kind_and_key", fakeLease, "has the OrderKey"},
	{"only the first delivery has a kind", "sent_message_keeps_its_kind_and_key", 0, `has the Kind ""`},
	{"dead letter loses its kind", "dead_letter_keeps_its_kind_and_key", fakeLease, `has the Kind "orders"`},
	{"subject is lost", "foreign_message_shows_its_subject_and_headers", fakeLease, "has the Subject"},
	{"headers are lost", "foreign_message_shows_its_subject_and_headers", fakeLease, "has the header"},
	{"publisher sends text", "published_bytes_stay_bytes", fakeLease, "has arrived as"},
	{"publisher needs a key", "sent_messages_arrive_with_any_key", fakeLease, "has not arrived"},
	{"publisher overtakes", "publications_of_an_owner_keep_their_order", fakeLease, "at the places"},
	{"size limit is retried", "publication_above_the_size_limit_is_parked", fakeLease, "above the size limit"},
	{"publisher does not wait", "publication_without_a_destination_is_retried", fakeLease, "reported as published"},
	{"publisher rejects all failures", "publication_with_a_closed_client_is_retried", fakeLease, "the error is permanent"},
	{"publisher does not wait", "publisher_outlasts_a_restart", fakeLease, "reported as published"},
	{"publisher parks all failures", "publisher_outlasts_a_restart", fakeLease, "the error is permanent"},
}

func runInVirtualTime(t *testing.T, c testCase, h Harness) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		defer func() { assert.False(t, t.Skipped()) }()
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for goroutines that poll
		c.run(newQueue(t, h))
	})
}

func TestCorrectBrokerPasses(t *testing.T) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			runInVirtualTime(t, c, fakeHarness("", fakeLease))
			if !c.needsLease {
				runInVirtualTime(t, c, fakeHarness("", 0))
			}
		})
	}
}

func TestBrokerWithoutOrderPassesIfItSaysSo(t *testing.T) {
	h := fakeHarness("newest first", fakeLease)
	h.Unordered = true
	for _, c := range cases {
		if c.name != "publications_of_an_owner_keep_their_order" {
			t.Run(c.name, func(t *testing.T) { runInVirtualTime(t, c, h) })
		}
	}
}

// A source that sets no Kind must pass with the harness that was written for it.
func TestSourceThatDescribesNothingIsNotFailed(t *testing.T) {
	h := fakeHarness("nothing is described", fakeLease)
	h.DescribesMessages = false
	newFake := h.New
	h.New = func(t *testing.T) Queue {
		t.Helper()
		q := newFake(t)
		q.PublishWithHeaders = nil
		q.Subject = ""
		return q
	}
	for _, run := range []func(*queue){keepKindAndKey, keepKindOfDeadLetter, showForeignHeaders} {
		t.Run("", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer func() { assert.True(t, t.Skipped()) }()
				t.Cleanup(func() { time.Sleep(time.Minute) })
				run(newQueue(t, h))
			})
		})
	}
}

// A failing case fails its test, so they run in a process of their own.
func TestEachCaseFindsAFault(t *testing.T) {
	const variable = "BROKERTEST_FAULTS"
	const separator = "the next fault"
	if os.Getenv(variable) != "" {
		for _, f := range faults {
			c := cases[slices.IndexFunc(cases, func(c testCase) bool { return c.name == f.foundBy })]
			t.Run(f.fault, func(t *testing.T) { runInVirtualTime(t, c, fakeHarness(f.fault, f.lease)) })
			t.Log(separator)
		}
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$") //nolint:gosec // the test itself
	child.Env = append(os.Environ(), variable+"=1")
	out, _ := child.CombinedOutput()
	reports := strings.Split(string(out), separator)
	if !assert.Len(t, reports, len(faults)+1, "%s", out) {
		return
	}
	assert.Equal(t, len(faults), strings.Count(string(out), "--- FAIL: "+t.Name()+"/"))
	seen := map[string]bool{}
	for i, f := range faults {
		assert.Contains(t, reports[i], f.report, "%s does not find: %s", f.foundBy, f.fault)
		seen[f.foundBy] = true
	}
	for _, c := range cases {
		assert.True(t, seen[c.name], "%s has no fault to find", c.name)
	}
}
