// Package datasubject labels work with the person that it is about (its data subject) and with the tenant that it runs
// for, so that an erasure finds their records without a search.
//
// A program names a data subject, and only the hash of that name is passed on, in a [Label]. The store writes the label
// in the same transaction as the record. A claim reads it back, and the runner puts it into the context of the user's
// function. So the records that this function creates inherit the label.
package datasubject

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/internal/digest"
)

// HashDigits is the length of each hash in a [Label], in hexadecimal digits.
const HashDigits = 32

// A Label has the hashes by which an erasure finds a record. Each can be empty.
type Label struct {
	Subject string
	Tenant  string // finds the work that a tenant has caused outside of its own namespace
}

// Hash returns the hash of a data subject's name, or "" for an empty name. It ignores white space at both ends, which
// is easily pasted by accident. The hash is stored, so it must never change.
func Hash(subject string) string {
	subject = strings.TrimSpace(subject)
	if subject == "" {
		return ""
	}
	return digest.Of("countersign/data-subject/v1", subject)[:HashDigits]
}

// HashInherited derives a second hash from a data subject's [Hash], or returns "" for "". It labels work that has only
// inherited the subject, from an event or through a key that names it. An erasure waits for such work, and does not
// cancel it. The hash is stored, so it must never change.
func HashInherited(hash string) string {
	if hash == "" {
		return ""
	}
	return digest.Of("countersign/event-subject/v1", hash)[:HashDigits]
}

// HashTenant returns the hash of a tenant. For an outbox message, which does not know its event store, pass "" as
// eventStore. The hash is stored, so it must never change.
func HashTenant(eventStore, namespace string) string {
	return digest.Of("countersign/tenant/v1", eventStore, namespace)[:HashDigits]
}

// AsCreator returns the label to store on an owner or a schedule that was created by work labelled l. Other people can
// share such a record, so an erasure only lists it. The hashes differ from those of l, because older releases, which
// don't know these labels, would otherwise refuse to erase l. The hashes are stored, so they must never change.
func (l Label) AsCreator() Label {
	hashOf := func(hash string) string {
		if hash == "" {
			return ""
		}
		return digest.Of("countersign/creator/v1", hash)[:HashDigits]
	}
	return Label{Subject: hashOf(l.Subject), Tenant: hashOf(l.Tenant)}
}

// IsHash reports whether text is valid as a field of a [Label]: empty, or [HashDigits] lower-case hexadecimal digits.
func IsHash(text string) bool {
	return text == "" || len(text) == HashDigits && strings.Trim(text, "0123456789abcdef") == ""
}

const textPrefix = "countersign.label:"

// Text encodes the label as one string, for a claim, for the network, or for a row of the table new_jobs. It returns ""
// for the zero label.
func (l Label) Text() string {
	if l == (Label{}) {
		return ""
	}
	return textPrefix + l.Subject + "/" + l.Tenant
}

// Parse is the inverse of [Label.Text]. For any other text, it returns the zero label.
func Parse(text string) Label {
	hashes, hasPrefix := strings.CutPrefix(text, textPrefix)
	subject, tenant, hasBoth := strings.Cut(hashes, "/")
	if !hasPrefix || !hasBoth || !IsHash(subject) || !IsHash(tenant) {
		return Label{}
	}
	return Label{Subject: subject, Tenant: tenant}
}

// Named returns l with the hash of subject as its data subject. If subject is the [Label.Text] of a label, it returns
// that label instead, so the tenant is replaced too.
func (l Label) Named(subject string) Label {
	if whole := Parse(subject); whole != (Label{}) {
		return whole
	}
	l.Subject = Hash(subject)
	return l
}

// ForKey returns the label that a job with a unique key, or a schedule with an id, inherits from l. Other people can
// share such a record, so the result is the zero label unless the key names the data subject. It does so if the subject
// equals the key, or all that precedes or follows one "/" or ":" in it. Even then "product/7" need not be about
// customer "7", so the result has the hash of [HashInherited]. It never has the tenant, because erasing that tenant
// would cancel the work that the shared record causes.
//
// The clients for Python and TypeScript have the same rule.
func (l Label) ForKey(key string) Label {
	if l.Subject == "" {
		return Label{}
	}
	names := []string{key}
	for i, c := range key {
		if c == '/' || c == ':' {
			names = append(names, key[:i], key[i+1:])
		}
	}
	for _, name := range names {
		hash := Hash(name)
		if inherited := HashInherited(hash); hash == l.Subject || inherited == l.Subject {
			return Label{Subject: inherited}
		}
	}
	return Label{}
}

// IsDroppedBy reports whether a job that is enqueued under label l loses a part of l, so that an erasure would miss the
// job. The arguments are the job's unique key, its own data subject and its queue. Only a job with a unique key and
// without its own subject can lose anything: see [Label.ForKey].
func (l Label) IsDroppedBy(uniqueKey, subject, eventStore, namespace string) bool {
	if uniqueKey == "" || subject != "" {
		return false
	}
	dropsTenant := l.Tenant != "" && l.Tenant != HashTenant(eventStore, namespace)
	return dropsTenant || l.Subject != "" && l.ForKey(uniqueKey) == Label{}
}

// Key is the context key of the label and the tenant. It is a plain string, because a *gin.Context forwards only
// string keys.
const Key = "github.com/countersign/countersign/datasubject"

// A Slot is a mutable label in a handler's context. The handler fills it to tell its caller the data subject, because
// the caller never sees a context that the handler derives. The zero value is empty.
type Slot struct{ label atomic.Pointer[Label] }

// Fill sets the slot's label, which replaces the label of the contexts that use the slot: see [WithSlot].
func (s *Slot) Fill(l Label) { s.label.Store(&l) }

// A labelContext is a context that carries a label, a handler's slot and a tenant, all under [Key].
type labelContext struct {
	context.Context
	label Label
	slot  *Slot // the slot of the innermost handler, or nil

	eventStore, namespace string // the tenant that [WithTenant] has set
	tenantHash            string // overrides label.Tenant if replacesTenant is true

	followsSlot    bool // a filled slot overrides label; false if [With] has set the label inside the handler
	replacesTenant bool // [WithTenant] was called after the label was set
}

// Value implements [context.Context].
func (c *labelContext) Value(key any) any {
	if key == Key {
		return c
	}
	return c.Context.Value(key)
}

func find(ctx context.Context) *labelContext {
	c, _ := ctx.Value(Key).(*labelContext)
	return c
}

// derive returns a child of ctx with the same label, slot and tenant.
func derive(ctx context.Context) *labelContext {
	c := new(labelContext)
	if outer := find(ctx); outer != nil {
		*c = *outer
	}
	c.Context = ctx
	return c
}

// Of returns the label that ctx carries, or the zero label.
func Of(ctx context.Context) Label {
	c := find(ctx)
	if c == nil {
		return Label{}
	}
	label := c.labelBeforeTenant()
	if c.replacesTenant {
		label.Tenant = c.tenantHash
	}
	return label
}

// OfHandler returns the label from which to fill the handler's slot when a data subject is named with ctx. It is like
// [Of], but if a handler of one tenant has derived ctx for another tenant, the result keeps the handler's own tenant.
func OfHandler(ctx context.Context) Label {
	label := Of(ctx)
	if c := find(ctx); c != nil {
		label.Tenant = cmp.Or(c.labelBeforeTenant().Tenant, label.Tenant)
	}
	return label
}

func (c *labelContext) labelBeforeTenant() Label {
	if c.followsSlot {
		if filled := c.slot.label.Load(); filled != nil {
			return *filled
		}
	}
	return c.label
}

// SlotOf returns the slot of the innermost handler, or nil.
func SlotOf(ctx context.Context) *Slot {
	if c := find(ctx); c != nil {
		return c.slot
	}
	return nil
}

// With returns a context that carries the label l, even if the handler's slot is filled later.
func With(ctx context.Context, l Label) context.Context {
	c := derive(ctx)
	c.label, c.followsSlot, c.replacesTenant = l, false, false
	return c
}

// WithSlot returns the context for a handler. It carries l until the slot is filled, and then the slot's label.
func WithSlot(ctx context.Context, l Label, slot *Slot) context.Context {
	c := derive(ctx)
	c.label, c.slot, c.followsSlot, c.replacesTenant = l, slot, true, false
	return c
}

// ForHandler returns the context for a handler, with the label of ctx and a new, empty slot: see [WithSlot].
func ForHandler(ctx context.Context) context.Context { return WithSlot(ctx, Of(ctx), new(Slot)) }

// DefaultNamespace is the namespace of countersign.DefaultScope.
const DefaultNamespace = "default"

// WithTenant returns a context whose tenant is the given namespace. An empty namespace stands for an application's
// queue, and hides any tenant that ctx has. The context's label gets the new tenant too, but filling the handler's slot
// still changes its data subject.
func WithTenant(ctx context.Context, eventStore, namespace string) context.Context {
	c := derive(ctx)
	c.eventStore, c.namespace = eventStore, namespace
	c.tenantHash, c.replacesTenant = LabelToPassOn("", eventStore, namespace).Tenant, true
	return c
}

// TenantOf returns the event store and the namespace that [WithTenant] has set, or empty strings.
func TenantOf(ctx context.Context) (eventStore, namespace string) {
	if c := find(ctx); c != nil {
		return c.eventStore, c.namespace
	}
	return "", ""
}

// IsTenant reports whether a namespace belongs to a tenant. The default namespace and an application's queue ("")
// don't, because they serve everybody.
func IsTenant(namespace string) bool {
	return namespace != "" && namespace != DefaultNamespace
}

// LabelToPassOn returns the label for the work that a record causes. stored is the [Label.Text] of the record's label.
// If the record's namespace belongs to a tenant, stored lacks that tenant, so the result adds it.
func LabelToPassOn(stored, eventStore, namespace string) Label {
	label := Parse(stored)
	if IsTenant(namespace) {
		label.Tenant = HashTenant(eventStore, namespace)
	}
	return label
}

// IsShared reports whether the program has explicitly set the data subject of ctx to "", which means that the work
// serves many people. It is false if the program has set no data subject at all.
func IsShared(ctx context.Context) bool {
	c := find(ctx)
	for c != nil && c.replacesTenant { // skip the contexts of WithTenant, which only copy an outer subject
		c = find(c.Context)
	}
	if c == nil {
		return false
	}
	isNamed := !c.followsSlot || c.slot.label.Load() != nil
	return isNamed && Of(ctx).Subject == ""
}
