"""Reads picture files: detects their format, decodes DICOM, and converts colours to sRGB."""
