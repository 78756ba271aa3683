-- A small shop: products, orders with their lines, and a wish list per customer.

CREATE TABLE product (
    id bigint PRIMARY KEY,
    name text NOT NULL,
    price_cents integer NOT NULL CHECK (price_cents >= 0),
    stock integer NOT NULL CHECK (stock >= 0)
);

CREATE TABLE orders (
    id bigint PRIMARY KEY,
    customer_id bigint NOT NULL,
    status text NOT NULL DEFAULT 'open'
);

CREATE TABLE order_line (
    order_id bigint REFERENCES orders ON DELETE CASCADE,
    number integer,
    product_id bigint NOT NULL REFERENCES product,
    quantity integer NOT NULL,
    PRIMARY KEY (order_id, number)
);

CREATE TABLE wish (
    customer_id bigint,
    product_id bigint REFERENCES product,
    PRIMARY KEY (customer_id, product_id)
);
CREATE INDEX ON wish (product_id);

INSERT INTO product VALUES (1, 'Notebook', 450, 120), (2, 'Fountain pen', 2900, 14), (3, 'Ink', 700, 60);
INSERT INTO orders VALUES (1, 7, 'paid'), (2, 8, 'open');
INSERT INTO order_line VALUES (1, 1, 2, 1), (1, 2, 3, 2), (2, 1, 1, 5);
INSERT INTO wish VALUES (7, 1), (7, 3), (8, 2);

CREATE PUBLICATION cache_pub FOR TABLE product, orders, order_line, wish;
