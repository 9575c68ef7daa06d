package results

import (
	"bytes"
	"crypto/sha256"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// ledgerScope begins the keys of a gate. FindEvidence takes the rest of a key.
const ledgerScope = "shop:"

func ledgerID(label string) string {
	return sample.LongText(label, countersign.MaxIdentityBytes-len(ledgerScope))
}

// fullAdmission returns a delivery that reserves nothing.
func fullAdmission(label string) ack.AdmitDelivery {
	return ack.AdmitDelivery{
		Key: ledgerScope + ledgerID(label), Fingerprints: []ack.Fingerprint{ack.FingerprintOf(3, label)}, SchemaVersion: 4,
		Delivery: sample.LongName("delivery " + label), ReceiveCount: 5, DeliveryEnds: scriptStart.Add(time.Minute), PublishedAt: scriptStart, KeyIsPosition: true,
		KindSum: math.MaxInt64,
		Terms: ack.Terms{
			Version: 2, Effect: ack.ExternalWithKey, HandoffIsComplete: true, AttemptLimit: 9, Lease: time.Minute, ProviderWindow: 12 * time.Hour, KeepFor: 24 * time.Hour,
		},
	}
}

func withOtherContent(req ack.AdmitDelivery) ack.AdmitDelivery {
	req.Fingerprints = []ack.Fingerprint{ack.FingerprintOf(3, "another content")}
	return req
}

// compareLedger leads a record through its life, and reads it in every way after each stage.
func compareLedger(p *Pair) {
	worker := sample.LongName("worker")
	admit := fullAdmission("b")
	request := func(steps ...ack.Step) ack.RecordEvidence {
		record := p.read("GetEvidence", admit.Key).(ack.Record)
		return ack.RecordEvidence{Request: sample.LongName(record.AsOf.String()), Key: admit.Key, Owner: worker, FencingVersion: record.FencingVersion, Steps: steps}
	}
	advance := func(req ack.RecordEvidence) {
		p.writeTwice("RecordEvidence", req)
		admit.Request = sample.LongName(p.db.Clock.Now().String())
		p.write("AdmitDelivery", admit)
		p.read("FindEvidence", []string{ledgerID("a"), ledgerID("b"), "unknown"})
		p.read("ListEvidence", ack.ListEvidence{})
	}
	step := func(e ack.Event) ack.Step { return ack.Step{Event: e, Value: sample.LongName(string(e))} }
	reserve := ack.Step{Event: ack.Reserve}
	attempt := ack.Step{Event: ack.AttemptBegun, Value: sample.LongName("attempt"), ProviderKey: sample.LongName("provider")}

	p.refuse("RecordEvidence", request(reserve))
	p.admitOthers()
	damaged := admit
	damaged.Delivery = sample.LongName("damaged delivery")
	damaged.Malformed = "it was cut"
	p.write("AdmitDelivery", damaged)
	p.write("AdmitDelivery", admit)
	p.writeTwice("AdmitDelivery", withOtherContent(admit))
	advance(request(reserve, ack.Step{Event: ack.Renew}, attempt, step(ack.Denied)))
	p.refuse("RecordEvidence", request(reserve))
	p.refuse("RecordEvidence", request(ack.Step{Event: ack.Acknowledging}))
	p.db.Clock.Pass(time.Hour)
	advance(request(reserve, attempt, attempt))

	// Erasing an owner copies the outcome of its effect into the record that waits for it.
	handoff := fullCommit("orders", 0, "a")
	handoff.Effects = sample.Intents(sample.RandomLetters(400))
	handoff.Receipts = []durable.TerminalReceipt{sample.Applied("receipt", handoff.Effects[0].ID)}
	p.write("CommitOwner", handoff)
	advance(request(ack.Step{Event: ack.Intent, Value: ack.EffectID(handoff.Owner, handoff.Effects[0].ID)}, step(ack.ResponseLost)))
	p.write("CloseOwner", durable.EndOwner{Owner: handoff.Owner, Operator: scriptOperator})
	p.write("EraseOwner", durable.EndOwner{Owner: handoff.Owner, Operator: scriptOperator})
	p.reopen()
	p.listLedger()

	found := request(step(ack.Found))
	found.Operator = scriptOperator
	found.Reason = sample.LongText("seen", ack.MaxReasonBytes)
	advance(found)
	advance(request(step(ack.LocalCommitted), ack.Step{Event: ack.Acknowledging}, step(ack.AcknowledgmentConfirmed)))
	p.read("ListRefusedDeliveries", ack.ListRefusedDeliveries{Key: admit.Key}) // its message is handled now
	p.refuse("RecordEvidence", request(reserve))
	p.read("ListActs", audit.ListActs{})
	p.prune()
	p.listLedger()
	p.write("AdmitDelivery", admit)
	p.db.Clock.Pass(1000 * time.Hour)
	p.writeTwice("PruneEvidence", 0)
	p.labelDelivery()
}

// admitOthers leaves two records in each list for operators, and a malformed delivery.
func (p *Pair) admitOthers() {
	p.Helper()
	for i, label := range []string{"g", "f", "e", "d", "c", "a"} {
		req := fullAdmission(label)
		req.Owner = sample.LongName("worker " + label)
		req.Attempt = sample.LongName("attempt " + label)
		req.Steps = [][]ack.Step{nil, {{Event: ack.GiveUp, Value: sample.LongName("why")}}, {{Event: ack.ResponseLost}}}[i%3]
		p.write("AdmitDelivery", req)
	}
	p.write("AdmitDelivery", withOtherContent(fullAdmission("c")))
	p.writeTwice("AdmitDelivery", edited(fullAdmission("a"), func(r *ack.AdmitDelivery) { r.Malformed = sample.LongText("malformed", ack.MaxReasonBytes) }))
}

func (p *Pair) listLedger() {
	p.Helper()
	p.read("CountEvidence")
	for _, req := range []ack.ListEvidence{{}, {State: ack.EffectIndeterminate}, {State: ack.TerminalFailure}, {Overdue: true}} {
		req.Limit = 2
		p.readPages("ListEvidence", req)
	}
	p.readPages("ListRefusedDeliveries", ack.ListRefusedDeliveries{Limit: 2})
	p.read("ListRefusedDeliveries", ack.ListRefusedDeliveries{Key: fullAdmission("a").Key})
}

func fullAnswer(handler, id string, size int) once.Record {
	key := once.Key{Handler: sample.LongName(handler), ID: sample.LongName(id), BodySum: sha256.Sum256([]byte(id)), PublishedAt: scriptStart}
	return once.Record{Key: key, Answer: oddObject(handler+id, size)}
}

func (p *Pair) readAnswers(all ...once.Record) {
	p.Helper()
	for _, r := range all {
		p.change(Call{"LockMessage", []any{r.Key}})
		p.read("ReadAnswer", r.Handler, r.ID)
	}
	p.read("FindAnswers", []string{sample.LongName("1"), sample.LongName("2")})
}

// compareAnswers also compares the acts of operators, and the keys of persons.
func compareAnswers(p *Pair) {
	all := []once.Record{fullAnswer("b", "2", 0), fullAnswer("b", "1", 0), fullAnswer("a", "1", 0)}
	all[0].KindSum = math.MaxInt64
	all[1].KindSum, all[1].KeepsID = 7, true
	all[1].Refused = true
	all[1].Answer = sample.EveryByte()
	for _, r := range all {
		p.write("RecordAnswer", r)
		p.write("RecordAct", audit.Act{Operator: scriptOperator, Action: r.Handler, Subject: scriptCause, Reason: scriptReason})
	}
	p.readAnswers(all...)
	if p.has("EraseAnswer") {
		p.writeTwice("EraseAnswer", once.EraseAnswer{Handler: all[0].Handler, ID: all[0].ID, Operator: scriptOperator, Reason: scriptReason})
		p.write("EraseAnswer", once.EraseAnswer{Handler: "no", ID: "answer", Operator: scriptOperator})
	}
	p.reopen()
	p.readAnswers(all...)
	p.readPages("ListActs", audit.ListActs{Limit: 2})
	p.readPages("ListActs", audit.ListActs{Limit: 2, Newest: true})
	p.readPages("ListActs", audit.ListActs{Limit: 2, Since: scriptStart.Add(2 * time.Second)})
	p.prune()
	p.readAnswers(all...)
	if p.has("SubjectKey") {
		p.checkSubjectKeys()
	}
}

// checkSubjectKeys needs no reference, because keys are random.
func (p *Pair) checkSubjectKeys() {
	const keyBytes = 32
	key := func(b suite.Backend, subject string, create bool) []byte {
		k, err := b.(countersign.KeyStore).SubjectKey(p.Context(), sample.LongName(subject), create)
		if err != nil || create && len(k) != keyBytes {
			p.Fatalf("SubjectKey: got %d bytes, %v", len(k), err)
		}
		return k
	}
	ann := key(p.Tested.handle, "ann", true)
	bob := key(p.Tested.handle, "bob", true)
	if bytes.Equal(ann, bob) || !bytes.Equal(key(p.Tested.other, "ann", true), ann) {
		p.Errorf("each subject must have one key of its own")
	}
	p.writeTwice("DestroySubjectKey", sample.LongName("ann"))
	if key(p.Tested.other, "ann", false) != nil || !bytes.Equal(key(p.Tested.other, "bob", false), bob) {
		p.Errorf("DestroySubjectKey must destroy the key of its subject, and no other")
	}
	if bytes.Equal(key(p.Tested.handle, "ann", true), ann) {
		p.Errorf("a destroyed key has come back")
	}
}

func compareMessages(p *Pair) {
	message := relay.Message{Kind: sample.LongName("kind"), Key: sample.LongText("key", relay.MaxKeyBytes), ID: sample.LongText("id", relay.MaxKeyBytes), Payload: []byte("\x00\xff")}
	message.Tenant = sample.LongName("tenant")
	p.writeTwice("SendMessages", relay.SendMessages{Messages: []relay.Message{message}})
	message.Payload = nil
	p.refuse("SendMessages", relay.SendMessages{Messages: []relay.Message{message}})
	for _, c := range p.write("ClaimEffects", relay.ClaimEffects{Relay: "r"}).([]relay.Claimed) {
		result := relay.Result{EffectID: message.ID, Outcome: durable.Rejected, Reason: sample.LongText("reason", relay.MaxErrorBytes)}
		p.write("SettleEffects", relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{result}})
	}
	p.read("ListEffects", relay.ListEffects{Owner: relay.OwnerOfKey(message.Key), ID: message.ID})

	message.ID = sample.LongText("parked", relay.MaxKeyBytes)
	p.write("SendMessages", relay.SendMessages{Messages: []relay.Message{message}})
	for _, c := range p.write("ClaimEffects", relay.ClaimEffects{Relay: "r"}).([]relay.Claimed) {
		p.write("SettleEffects", relay.SettleEffects{Lease: c.Lease, Failed: message.ID, Error: "too large", Park: true})
	}
	p.read("ListParked", relay.ListParked{})

	message.ID = "held"
	p.write("SendMessages", relay.SendMessages{Messages: []relay.Message{message}})
	p.read("ListEffects", relay.ListEffects{Owner: relay.OwnerOfKey(message.Key)})

	message.Key = "labelled"
	p.labelEffects(relay.OwnerOfKey(message.Key), "SendMessages", relay.SendMessages{Messages: []relay.Message{message}})
}
