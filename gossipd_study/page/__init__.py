"""The dashboard: a web page on loopback that shows this daemon and controls it."""
