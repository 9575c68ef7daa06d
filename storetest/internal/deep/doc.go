// Package deep prints, compares, copies, overwrites and damages values of any type, by reflection. It calls no store.
package deep
