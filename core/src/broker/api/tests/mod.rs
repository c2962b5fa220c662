mod admission;
mod connections;
mod fetch;
