// Package drivers has the cases of storetest.RunDriver. They call a driver without the engine, and compare its rows with a model of
// a table.
package drivers
