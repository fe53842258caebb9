"""Reading sources into batches, drafting schemas and writing files (guide: "Files and types")."""
